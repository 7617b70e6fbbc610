"""Decides a replica's next task for an image, from the image's record and the local disk. Pure.

``image_keeping.py`` carries it out.
"""

from __future__ import annotations

import enum

from controlplane.commands.resources.images import has_content
from shared.records.images import Image, ImageState


class ImageTask(enum.Enum):
    IMPORT = "fetch it from its source"
    COPY = "fetch it from another replica"
    REPORT_PRESENT = "report that it is here"
    REPORT_ABSENT = "report that it is no longer here"
    CLEAR = "delete its other content"


def next_image_task(
    image: Image, replica: str, held: str | None, *, has_part: bool = False
) -> ImageTask | None:
    """Return a replica's next task for an image; None for nothing.

    ``held`` is the content that the replica has, as in ``Image.segments_sha256``. ``has_part``: a
    part has arrived, from the image's source or from a user.
    """
    if not has_content(image) and image.state is ImageState.IMPORTING and image.importer == replica:
        return ImageTask.IMPORT  # Also when all of it is here: the record may not say so yet.
    if held is not None and held != image.segments_sha256:
        return ImageTask.CLEAR
    if not has_content(image):
        return ImageTask.CLEAR if image.state is ImageState.FAILED and has_part else None
    is_listed = replica in image.replicas
    if held is not None:
        return None if is_listed else ImageTask.REPORT_PRESENT
    if is_listed:
        return ImageTask.REPORT_ABSENT
    return ImageTask.COPY if image.replicas else None
