package workload

import (
	"log"
	"os"
	"testing"

	"cribwork/tests/clients/go/internal/client"
)

// TestMain turns the test binary into a client process if the test that started it asks for one.
func TestMain(m *testing.M) {
	if spec := os.Getenv(childVariable); spec != "" {
		if err := runChild(spec); err != nil {
			log.Fatal(err)
		}
		return
	}
	if err := client.Configure(os.DevNull); err != nil {
		log.Fatal(err)
	}
	m.Run()
}
