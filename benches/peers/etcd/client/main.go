// Command client loads any server of the etcd v3 API through clientv3, and prints one line of JSON.
//
//	client -endpoints HOST:PORT,... [FLAG...] WORKLOAD
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// patience is the time after which a step counts as hung.
const patience = 60 * time.Second

var (
	endpoints  = flag.String("endpoints", "", "the nodes, separated by commas")
	spread     = flag.Bool("spread", false, "connect to all nodes instead of the leader")
	workers    = flag.Int("workers", 64, "requests in flight; for watch, the number of watchers")
	duration   = flag.Duration("duration", 5*time.Second, "how long put, swap, get and watch run")
	pause      = flag.Duration("pause", 0, "for watch, the pause before each put")
	prefix     = flag.String("prefix", "k/", "the start of all keys, which have 14 digits after it")
	keys       = flag.Int("keys", 100_000, "the number of keys")
	valueBytes = flag.Int("value-bytes", 128, "the size of a value")
	pids       = flag.String("pids", "", "for failover, the process ids of the nodes, in the order of -endpoints")
)

var workloads = map[string]func(*cluster) (report, error){
	"fill": fill, "put": put, "swap": swap, "get": get, "watch": watch, "failover": failover,
	"count": bulk(count), "list": bulk(list(0)), "pages": bulk(list(pageKeys)), "revoke": bulk(revoke),
	"delete": bulk(deleteAll()), "delete-prev": bulk(deleteAll(clientv3.WithPrevKV())), "delete-watched": bulk(deleteWatched),
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	workload := workloads[flag.Arg(0)]
	if workload == nil || flag.NArg() != 1 || *endpoints == "" || *workers < 1 || *keys < 1 || *valueBytes < 0 {
		fmt.Fprintln(os.Stderr, "usage: client -endpoints HOST:PORT,... [FLAG...]", strings.Join(slices.Sorted(maps.Keys(workloads)), "|"))
		flag.PrintDefaults()
		os.Exit(64)
	}
	// The client shares its cores with the servers, so it collects garbage only when it has this much.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(256 << 20)
	c, err := discover(strings.Split(*endpoints, ","))
	if err != nil {
		log.Fatal(err)
	}
	result, err := workload(c)
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(result)
	}
	if err != nil {
		log.Fatal(err)
	}
}
