"""Judges whether the claims of a trust say whose job a token is, and will always say so."""

from __future__ import annotations

import re
from collections.abc import Mapping

# Any project can get a token with any value of these: they describe the token or the job.
_ABOUT_TOKEN_OR_JOB = """
    iss aud exp iat nbf jti azp typ ver
    ref ref_type ref_path ref_protected base_ref head_ref sha branch tag
    environment environment_protected environment_action deployment_tier
    event_name pipeline_source workflow workflow_sha job_workflow_ref job_workflow_sha
    run_attempt run_number runner_environment runner_id ci_config_sha
    repository_visibility project_visibility user_access_level
    build_branch build_tag build_commit build_source step_key
"""
_OF_ANY_PROJECT = frozenset(_ABOUT_TOKEN_OR_JOB.split())
# Issuers at which everybody gets tokens, and the only claims that say whose a token is.
_OWNER_CLAIMS = {
    "https://token.actions.githubusercontent.com": (
        "repository_id",
        "repository_owner_id",
        "enterprise_id",
        "repository",
        "repository_owner",
        "workflow_ref",
        "sub",
    ),
    "https://gitlab.com": ("project_id", "namespace_id", "project_path", "namespace_path", "sub"),
}
# Names that others can register once they are free, and the claim with the ID behind each.
_ID_OF_NAME = {
    "repository": "repository_id",
    "workflow_ref": "repository_id",
    "repository_owner": "repository_owner_id",
    "actor": "actor_id",
    "project_path": "project_id",
    "ci_config_ref_uri": "project_id",
    "namespace_path": "namespace_id",
    "user_login": "user_id",
}
_IDS = frozenset({*_ID_OF_NAME.values(), "enterprise_id"})
# A sub of GitHub or GitLab that has only names; GitHub's newer ones have @ID after each.
_SUB_OF_NAMES = {"repository_id": r"repo:[^:@]+(:|$)", "project_id": r"project_path:"}


def names_an_owner(issuer: str, claims: Mapping[str, str]) -> bool:
    """Return whether some claim tells one project's tokens from those of all others."""
    owners = _OWNER_CLAIMS.get(issuer)
    return bool(claims.keys() - _OF_ANY_PROJECT if owners is None else claims.keys() & owners)


def owner_claims(issuer: str) -> str:
    """Return claims that name an owner, for a message."""
    return ", ".join(_OWNER_CLAIMS.get(issuer, ("project_id", "repository_id", "sub")))


def trust_warning(issuer: str, claims: Mapping[str, str]) -> str | None:
    """Return how others could match the claims of a trust; None if no such way is known."""
    if not names_an_owner(issuer, claims):
        return (
            "every project of this provider can match the trust: recreate it with a claim "
            f"such as {owner_claims(issuer)}"
        )
    ids = [id_claim for name, id_claim in _ID_OF_NAME.items() if name in claims]
    subject = claims.get("sub", "")
    ids += (id_claim for id_claim, pattern in _SUB_OF_NAMES.items() if re.match(pattern, subject))
    if not ids or claims.keys() & _IDS or re.match(r"repo:[^:]+@\d", subject):
        return None
    return (
        "the trust matches a name that someone else can register after a rename or a deletion: "
        f"add the claim {ids[0]}, and remove this trust"
    )
