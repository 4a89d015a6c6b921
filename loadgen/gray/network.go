// The namespaces, addresses, and routes.
//
// Clients reach node N at 10.78.N.2 through a veth pair, and peers reach it at 10.77.0.N. With a
// link hook, the packets of peers pass through TUN devices and this program, so real TCP sees the
// delay and the loss. Otherwise the kernel forwards them between the veth pairs.

package main

import (
	"os"

	"golang.org/x/sys/unix"
)

func buildNetwork(h hook) {
	shell("ip link set lo up; echo 1 > /proc/sys/net/ipv4/ip_forward")
	for _, n := range nodes {
		shell(`n=%d
			ip netns add n$n
			ip link add v$n up type veth peer name eth0 netns n$n
			ip addr add 10.78.$n.1/24 dev v$n
			ip route add 10.77.0.$n via 10.78.$n.2
			echo "link set lo up
				link set eth0 up
				addr add 10.78.$n.2/24 dev eth0
				addr add 10.77.0.$n/32 dev lo
				route add 10.77.0.0/24 via 10.78.$n.1 src 10.77.0.$n congctl cubic" | ip -n n$n -batch -`, n.id)
	}

	switch h {
	case linkHook:
		interceptLinks(1500)
	case jumboLinkHook:
		interceptLinks(32000)
	}
}

func interceptLinks(mtu int) {
	devices := map[*node]*os.File{}
	for _, n := range nodes {
		devices[n] = createTUN("wan0")
		shell(`n=%d
			ip link set wan0 netns n$n
			ip -n n$n link set wan0 up mtu %d txqueuelen 5000
			ip -n n$n route replace 10.77.0.0/24 dev wan0 src 10.77.0.$n congctl cubic`, n.id, mtu)
	}
	for _, n := range nodes {
		for _, peer := range n.peers() {
			n.links[peer.id] = newLink(devices[peer])
		}
		go n.routePackets(devices[n])
	}
}

func createTUN(name string) *os.File {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(err)
	request, err := unix.NewIfreq(name)
	must(err)
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	must(unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	return os.NewFile(uintptr(fd), name)
}

func (n *node) routePackets(device *os.File) {
	buffer := make([]byte, 1<<16)
	for {
		size, err := device.Read(buffer)
		must(err)
		// The last byte of the IPv4 destination is the id of the receiver.
		version, receiver := buffer[0]>>4, int(buffer[19])
		if l := n.links[receiver]; version == 4 && l != nil {
			l.send(buffer[:size])
		}
	}
}
