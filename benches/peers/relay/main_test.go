package main

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"
)

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// echoThroughRelay sends data to an echo server, closes its sending side, and returns everything that comes back.
func echoThroughRelay(t *testing.T, data []byte, delay time.Duration) []byte {
	echo, relay := listen(t), listen(t)
	go func() {
		if conn, err := echo.Accept(); err == nil {
			io.Copy(conn, conn)
			conn.Close()
		}
	}()
	go serve(relay, echo.Addr().String(), delay)
	conn, err := net.Dial("tcp", relay.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	go func() {
		conn.Write(data)
		conn.(*net.TCPConn).CloseWrite()
	}()
	received, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	return received
}

func TestDataArrivesWholeAndInOrder(t *testing.T) {
	sent := make([]byte, 100*chunkBytesMax)
	rand.Read(sent)
	if received := echoThroughRelay(t, sent, time.Millisecond); !bytes.Equal(received, sent) {
		t.Fatalf("received %d bytes that differ from the %d sent", len(received), len(sent))
	}
}

func TestBothDirectionsAreDelayed(t *testing.T) {
	const delay = 100 * time.Millisecond
	start := time.Now()
	received := echoThroughRelay(t, []byte("ping"), delay)
	if elapsed := time.Since(start); string(received) != "ping" || elapsed < 2*delay {
		t.Fatalf("received %q after %v", received, elapsed)
	}
}
