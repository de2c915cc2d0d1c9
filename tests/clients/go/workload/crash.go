package workload

import (
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/tikv/client-go/v2/tikvrpc"

	"cribwork/tests/clients/go/internal/client"
)

var (
	// crashCommands has the requests of a commit twice as often as the lock request.
	crashCommands = []tikvrpc.CmdType{tikvrpc.CmdPessimisticLock, tikvrpc.CmdPrewrite, tikvrpc.CmdPrewrite, tikvrpc.CmdCommit, tikvrpc.CmdCommit}
	// writeCommands has a request of every kind of write.
	writeCommands = []tikvrpc.CmdType{tikvrpc.CmdPrewrite, tikvrpc.CmdRawPut, tikvrpc.CmdRawDelete, tikvrpc.CmdRawCompareAndSwap}
)

// crashInCommit returns a hook that lets a few writes pass and then sends SIGKILL to its own process: just
// before a request, while it is in flight, or when its answer arrives. A signal from outside would rarely
// hit these moments.
func crashInCommit() client.Hook {
	// Not every mode sends the chosen command; after this many more writes, any write will do.
	const grace = 10
	command, spared := pick(crashCommands), 3+rand.Int64N(10)
	var writes atomic.Int64
	return func(call client.Call) (*tikvrpc.Response, error) {
		count, isWrite := writes.Load(), slices.Contains(writeCommands, call.Request.Type)
		if isWrite {
			count = writes.Add(1)
		}
		if !(count > spared && call.Request.Type == command || count > spared+grace && isWrite) {
			return call.Send()
		}
		switch rand.N(3) {
		case 0:
			time.AfterFunc(rand.N(2*time.Millisecond), die)
			fallthrough
		case 1:
			_, _ = call.Send()
		}
		die()
		select {}
	}
}

func die() {
	if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
		panic(err)
	}
}
