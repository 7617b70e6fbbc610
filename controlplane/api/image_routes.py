"""Defines the routes of images."""

from __future__ import annotations

from controlplane.api.library_routes import resource_routes
from controlplane.api.route import Route, patch, post, put
from controlplane.services.resources import images
from controlplane.services.schemas.requests import IMAGE_IMMUTABLE

# Literal paths come before those with parameters, frequent requests first.
ROUTES: tuple[Route, ...] = (
    *resource_routes(images.IMAGES),
    post("/images", images.make_image, "Import an image from a URL, or create one to upload"),
    patch(
        "/images/{image}",
        images.change_image,
        "Enable or disable an image's deletion protection (merge patch)",
        immutable=IMAGE_IMMUTABLE,
    ),
    put("/images/{image}/content", images.fill_image, "Upload an image's content"),
)
