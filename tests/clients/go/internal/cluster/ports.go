package cluster

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
)

// Ports lie below the range that Linux gives to outgoing connections, so that a client cannot take the
// port of a node that is down, and below the range of the Rust tests.
const (
	firstPort = 10_000
	portCount = 10_000
)

// reserveAddress returns a free loopback address. Until the reservation is closed, it holds the UDP port
// of the same number, which keeps other test processes off the TCP port while its node is down.
func reserveAddress() (address string, reservation io.Closer, err error) {
	for range portCount {
		address = fmt.Sprintf("127.0.0.1:%d", firstPort+rand.IntN(portCount))
		reservation, err = net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		listener, err := net.Listen("tcp", address)
		if err == nil {
			return address, reservation, listener.Close()
		}
		reservation.Close()
	}
	return "", nil, errors.New("no free port")
}
