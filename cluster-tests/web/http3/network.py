"""Two nodes on a bridge of this machine, and a bad path to them."""

import asyncio
import random
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..machine import Machine

NODES = {"lb1": "192.0.2.1", "lb2": "192.0.2.2"}
OWN_ADDRESS = "192.0.2.10"
VIPS = {"ipv4": "192.0.2.100", "ipv6": "2001:db8::100"}
# In each direction.
LOSS, DELAY = 0.05, 0.04
RELAY_PORT, RELAY_MARK = 4433, 1


def build_network(machine: Machine) -> None:
    machine.run("mount -t tmpfs run /run")
    machine.run("ip link add front up type bridge mcast_snooping 0")
    machine.run(f"ip address add {OWN_ADDRESS}/24 dev front")
    machine.run("ip address add 2001:db8::10/64 dev front nodad")
    for number, (name, address) in enumerate(NODES.items(), 1):
        machine.run(f"ip netns add {name}")
        machine.run(f"ip link add {name} up master front type veth peer name eth0 netns {name}")
        machine.run(f"ip -n {name} link set lo up")
        machine.run(f"ip -n {name} link set eth0 up")
        machine.run(f"ip -n {name} address add {address}/24 dev eth0")
        machine.run(f"ip -n {name} address add 2001:db8::{number}/64 dev eth0 nodad")
    # Browsers use an address family only if it has a route to the Internet.
    machine.run("ip route add default dev front")
    machine.run("ip -6 route add default dev front")


class Relay:
    """Passes datagrams on, late and not all of them, because not all kernels have netem."""

    def __init__(self, vip: str) -> None:
        self.vip = vip
        self.loop = asyncio.new_event_loop()
        self.random = random.Random(1)
        self.upstreams: dict[tuple[str, int], socket.socket] = {}
        self.front = socket.socket(type=socket.SOCK_DGRAM)
        self.front.bind(("127.0.0.1", RELAY_PORT))
        self.loop.add_reader(self.front, self.from_client)

    def later(self, send: Callable[[], object]) -> None:
        if self.random.random() >= LOSS:
            self.loop.call_later(DELAY, send)

    def from_client(self) -> None:
        datagram, client = self.front.recvfrom(65536)
        if client not in self.upstreams:
            upstream = self.upstreams[client] = socket.socket(type=socket.SOCK_DGRAM)
            upstream.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RELAY_MARK)
            self.loop.add_reader(upstream, self.from_node, client)
        self.later(lambda: self.upstreams[client].sendto(datagram, (self.vip, 443)))

    def from_node(self, client: tuple[str, int]) -> None:
        datagram = self.upstreams[client].recv(65536)
        self.later(lambda: self.front.sendto(datagram, client))


@contextmanager
def lossy_path(machine: Machine, vip: str) -> Iterator[None]:
    relay = Relay(vip)
    thread = threading.Thread(target=relay.loop.run_forever)
    thread.start()
    rule = f"udp dport 443 meta mark != {RELAY_MARK} redirect to :{RELAY_PORT}"
    machine.write("lossy.nft", f"table ip lossy {{\nchain out {{\ntype nat hook output priority -100\n{rule}\n}}\n}}\n")
    machine.run("nft -f lossy.nft")
    try:
        yield
    finally:
        machine.run("nft delete table ip lossy")
        relay.loop.call_soon_threadsafe(relay.loop.stop)
        thread.join()
        relay.front.close()
