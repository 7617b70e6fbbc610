"""Names the classes, methods and fields of the previous release that are called otherwise today."""

from __future__ import annotations

# Today's name of a class, and the previous release's.
CLASSES: dict[str, str] = {
    "BackupJobState": "BackupWork",
    "CapacityPlan": "RoomPlan",
    "Ciphertext": "Sealed",
    "DemandHistory": "Past",
    "EndCooldown": "EndRest",
    "EndJob": "EndWork",
    "FailedDelivery": "Missed",
    "FileJobState": "FileWork",
    "ImportOptions": "Wishes",
    "InspectGuests": "LookAtGuests",
    "NodeCapacity": "NodeRoom",
    "ObjectHistory": "ObjectPast",
    "PendingSignOn": "Begun",
    "RateClass": "Pace",
    "ReceiverOutage": "Trouble",
    "RecordOwnBackup": "RecordKeptBackup",
    "ReplayedDay": "Sheet",
    "ReservedCapacity": "HeldRoom",
    "RetainedFiles": "FilesKept",
    "RollBackImport": "GoBack",
    "SenderDependencies": "Outside",
    "StandbyCopyRef": "KeptCopy",
    "StandbyJobState": "StandbyWork",
    "StoppedFiles": "RestingFiles",
    "UsageHistory": "Past",
    "VaultJobState": "WorkState",
}

# What the previous release calls a method of a port, and today's name.
METHODS: dict[str, str] = {
    "open": "decrypt",
    "seal": "encrypt",
    "line": "connection",
}

# Today's name of a field, and the previous release's.
FIELDS: dict[str, str] = {
    "allocated_bytes": "taken_bytes",
    "watch_idle_timeout_s": "watch_silence_s",
}
