"""Makes objects match their declarations, for ``novacron apply``, Terraform and Ansible."""

from .approval import ChangeRefused
from .changes import Created, create, delete, finish, open_operations, update
from .differences import Difference, Effect
from .inventory import Inventory
from .kind import Kind
from .kinds import KINDS
from .shapes import Fields, Shape
from .validation import InvalidField

__all__ = [
    "KINDS",
    "ChangeRefused",
    "Created",
    "Difference",
    "Effect",
    "Fields",
    "InvalidField",
    "Inventory",
    "Kind",
    "Shape",
    "create",
    "delete",
    "finish",
    "open_operations",
    "update",
]
