"""This host as a relay for others: `relay` decides for whom, and `relay_forwarder` has their packets forwarded."""
