"""Problem codes for devices."""

from weavemesh.base.problem import Code

DEVICE_BLOCKED = Code(
    name="device-blocked",
    meaning="A laptop or phone cannot connect, or cannot reach the internet, through this host.",
    cause="The message has the reason. After a restore, something else may have the device's address.",
    remedy="Remove that cause, or remove the device and add it again.",
)
