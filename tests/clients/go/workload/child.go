package workload

import (
	"encoding/json"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

const (
	// childVariable holds the childSpec of a client process as JSON.
	childVariable = "CRIBWORK_GO_CHILD"
	// maxProcesses bounds the number of workers in a run, those of killed clients included.
	maxProcesses = 100_000
	// maxThinkTime bounds the pause between operations, which bounds the size of a history.
	maxThinkTime = 5 * time.Millisecond
)

// childSpec tells a client process what to do.
type childSpec struct {
	Endpoints []string
	Mode      mode
	// Writers and Readers count the workers of each workload. Their process numbers begin at FirstProcess.
	Writers, Readers, FirstProcess int
	// Crashes makes the process kill itself in a commit.
	Crashes bool
	// Path, with an extension, names the journal and the log.
	Path string
}

// runChild is the main function of a client process. It ends when its standard input closes.
func runChild(encodedSpec string) error {
	var spec childSpec
	if err := json.Unmarshal([]byte(encodedSpec), &spec); err != nil {
		return err
	}
	template, err := connectWorker(spec)
	if err != nil {
		return err
	}
	var stop atomic.Bool
	var workers sync.WaitGroup
	for _, name := range spec.Mode.Workloads {
		for i := range spec.Writers + spec.Readers {
			w, step := template, workloads[name].write
			if i >= spec.Writers {
				step = workloads[name].read
			}
			w.workload = name
			template.process++
			workers.Go(func() {
				for !stop.Load() {
					step(&w)
					time.Sleep(rand.N(maxThinkTime))
				}
			})
		}
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	stop.Store(true)
	workers.Wait()
	return err
}

func connectWorker(spec childSpec) (w worker, err error) {
	w = worker{process: spec.FirstProcess, mode: spec.Mode}
	if err := client.Configure(spec.Path + ".log"); err != nil {
		return w, err
	}
	if w.journal, err = history.CreateJournal(spec.Path + ".journal"); err != nil {
		return w, err
	}
	hook := client.Hook(client.Call.Send)
	if spec.Crashes {
		hook = crashInCommit()
	}
	err = cluster.WaitUntil("the client connects", func() (err error) {
		if spec.Mode.isRaw() {
			w.raw, err = client.ConnectRaw(spec.Endpoints, recordLostAnswers(w.journal, hook))
		} else {
			w.store, err = client.ConnectTxn(spec.Endpoints, hook)
		}
		return err
	})
	return w, err
}
