// Package api_test checks single features of client-go against real processes.
package api_test

import (
	"log"
	"os"
	"path/filepath"
	"testing"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

// shared serves the tests that inject no faults into nodes and change no settings.
var shared *cluster.Cluster

func TestMain(m *testing.M) {
	var err error
	if shared, err = cluster.Start(); err != nil {
		log.Fatal(err)
	}
	status := 1
	if err = client.Configure(filepath.Join(shared.Dir, "client.log")); err != nil {
		log.Print(err)
	} else {
		status = m.Run()
	}
	if err := shared.Stop(status != 0); err != nil {
		log.Print(err)
		status = 1
	}
	if status != 0 {
		log.Printf("the logs of the shared cluster and of client-go are in %s", shared.Dir)
	}
	os.Exit(status)
}
