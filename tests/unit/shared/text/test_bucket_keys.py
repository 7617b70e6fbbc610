"""A bucket's key is read from the files that providers and tools write."""

from __future__ import annotations

import pytest

from shared.errors import ValidationFailed
from shared.messages.buckets import BucketKey
from shared.text.bucket_keys import bucket_key_of

ID, SECRET = "AKIAEXAMPLE1", "abc/DEF+ghi="
FILES = (
    "ID\nSECRET",
    " ID \n\nSECRET \n\n",
    "Access key ID,Secret access key\nID,SECRET\n",
    "sep=;\nUser name;Password;Access key ID;Secret access key;Link;\nv;;ID;SECRET;https://a;\n",
    "Access key ID\tSecret access key\nID\tSECRET\n",
    "AWSAccessKeyId=ID\nAWSSecretKey=SECRET",
    "[default]\naws_access_key_id = ID\n# aws_access_key_id = OLD\naws_secret_access_key = SECRET",
    "[b]\ntype = s3\naccess_key_id = ID\nsecret_access_key = SECRET\nendpoint = https://a:1\n",
    "export AWS_ACCESS_KEY_ID='ID'\nexport AWS_SECRET_ACCESS_KEY=\"SECRET\" # vault\n",
    '{"AccessKey": {"UserName": "v", "AccessKeyId": "ID", "SecretAccessKey": "SECRET"}}',
    '{"keys": [\n{"user": "v",\n"access_key": "ID",\n"secret_key": "abc\\/DEF+ghi="}]}',
    "keyID: ID\nkeyName: vault\napplicationKey: SECRET\n",
    "Access Key: ID\nSecret Key: SECRET\n",
)


def filled(form: str) -> str:
    named = form.replace("key ID", "key id").replace("_ID", "_id").replace("keyID", "keyId")
    return named.replace("ID", ID).replace("SECRET_", "secret_").replace("SECRET", SECRET)


@pytest.mark.parametrize("form", FILES)
def test_usual_files_are_read_also_from_windows(form: str) -> None:
    key = BucketKey(access_key_id=ID, secret_access_key=SECRET)
    assert bucket_key_of(filled(form)) == key
    assert bucket_key_of("\ufeff" + filled(form).replace("\n", "\r\n")) == key


@pytest.mark.parametrize(
    ("form", "reason"),
    [
        ("", "no access key id"),
        ("SECRET", "no access key id"),
        ("access_key = ID\nsecret_key =\nregion = a", "no secret access key"),
        ("[a]\naccess_key=ID\nsecret_key=SECRET\n[b]\naccess_key=2\nsecret_key=3", "several keys"),
        ("access_key=ID\nsecret_key=SECRET\naws_session_token=1", "temporary key"),
        ("ID\nSECRET é", "spaces or non-ASCII"),
    ],
)
def test_other_files_are_refused_without_a_quote(form: str, reason: str) -> None:
    with pytest.raises(ValidationFailed, match=reason) as raised:
        bucket_key_of(filled(form))
    assert SECRET not in str(raised.value)
