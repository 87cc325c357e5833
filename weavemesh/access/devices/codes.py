"""Problem codes for devices."""

from weavemesh.base.problem import Code
from weavemesh.mesh.control.codes import LEASE_EXPIRED

DEVICE_BLOCKED = Code(
    name="device-blocked",
    severity="fault",
    meaning="A laptop or phone cannot connect, or cannot reach the internet, through this host.",
    cause="After a restore, the device's address may be taken. A clock that has gone back blocks expiring devices.",
    remedy="Fix the cause, or remove and re-add the device.",
    follows=(LEASE_EXPIRED,),
)
