"""Finds and maintains a working path to each peer. Each line imports only from the lines below it.

    service                                       runs the parts, and passes events between them
    liveness/  streams/                           peers that are slow, stopped or absent; TCP where UDP is blocked
    finding/  probing/  relay_server/  device/    which path to use; whether it works; forwarding for others; WireGuard
    datagrams/                                    the format of checks, and sockets
    events                                        the inputs and outputs of the path finder
    candidate  requests  timers  timing           what the parts share

Read `finding.path_state` first. It has the terms, the states of a path, and examples.
"""
