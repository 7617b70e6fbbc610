"""Names the classes, methods and fields of the previous release that are called otherwise today."""

from __future__ import annotations

# Today's name of a class, and the previous release's.
CLASSES: dict[str, str] = {
    "CapacityPlan": "RoomPlan",
    "DemandHistory": "Past",
    "EndCooldown": "EndRest",
    "FailedDelivery": "Missed",
    "ImportOptions": "Wishes",
    "NodeCapacity": "NodeRoom",
    "ObjectHistory": "ObjectPast",
    "PendingSignOn": "Begun",
    "RateClass": "Pace",
    "ReceiverOutage": "Trouble",
    "ReplayedDay": "Sheet",
    "ReservedCapacity": "HeldRoom",
    "SenderDependencies": "Outside",
    "StandbyCopyRef": "KeptCopy",
    "UsageHistory": "Past",
}

# What the previous release calls a method of a port, and today's name.
METHODS: dict[str, str] = {
    "line": "connection",
}

# Today's name of a field, and the previous release's.
FIELDS: dict[str, str] = {}
