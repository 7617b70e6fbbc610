"""The provider for Terraform and OpenTofu, and the command that installs it."""
