// Command relay forwards TCP connections and delays both directions, to model a network with latency. It needs neither
// root nor the kernel's netem.
//
//	relay -round-trip 2ms LISTEN=TARGET...
package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	threadsMax    = 32
	chunkBytesMax = 64 << 10
	// chunksInFlightMax bounds each direction of a connection. Beyond it, TCP's flow control slows the sender.
	chunksInFlightMax = 1024
)

type chunk struct {
	data []byte
	due  time.Time
}

func main() {
	// A sleeping writer holds one of the scheduler's processors, and must not keep a reader from noting the time.
	runtime.GOMAXPROCS(threadsMax)
	fmt.Fprintln(os.Stderr, "relay:", run())
	os.Exit(1)
}

// run returns only after an error.
func run() error {
	roundTrip := flag.Duration("round-trip", 0, "the delay of both directions together")
	flag.Parse()
	if flag.NArg() == 0 {
		return errors.New("usage: relay -round-trip DURATION LISTEN=TARGET...")
	}
	failed := make(chan error, flag.NArg())
	for _, route := range flag.Args() {
		address, target, ok := strings.Cut(route, "=")
		if !ok {
			return fmt.Errorf("%q is not LISTEN=TARGET", route)
		}
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		go func() { failed <- serve(listener, target, *roundTrip/2) }()
	}
	return <-failed
}

func serve(listener net.Listener, target string, delay time.Duration) error {
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		go connect(client.(*net.TCPConn), target, delay)
	}
}

// connect closes the client's connection if the target is not listening.
func connect(client *net.TCPConn, target string, delay time.Duration) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	var directions sync.WaitGroup
	directions.Go(func() { forward(client, server.(*net.TCPConn), delay) })
	directions.Go(func() { forward(server.(*net.TCPConn), client, delay) })
	directions.Wait()
}

// forward keeps reading while earlier data waits, so the delay does not limit throughput.
func forward(from, to *net.TCPConn, delay time.Duration) {
	chunks := make(chan chunk, chunksInFlightMax)
	go read(from, chunks, delay)
	for next := range chunks {
		sleepUntil(next.due)
		if _, err := to.Write(next.data); err != nil {
			// This ends the reader, and with it this loop.
			from.Close()
		}
	}
	// An error means that the connection is already closed.
	_ = to.CloseWrite()
}

func read(from net.Conn, chunks chan<- chunk, delay time.Duration) {
	defer close(chunks)
	buffer := make([]byte, chunkBytesMax)
	for {
		count, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{data: append([]byte(nil), buffer[:count]...), due: time.Now().Add(delay)}
	}
}

// sleepUntil blocks the thread, because Go's timers can be a millisecond late.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := syscall.NsecToTimespec(left.Nanoseconds())
		// After an interruption, the loop sleeps for the rest.
		_ = syscall.Nanosleep(&pause, nil)
	}
}
