// Load puts load on a cluster with the unmodified client-go, for tests/figures and benches/peers.
//
//	load ACTION -endpoints HOST:PORT,... [FLAG...]
//
// It prints one line of JSON, and fails at the first error. The actions are:
//
//	fill        writes every key once
//	get, put    read or write random keys for the duration
//	scan        reads 50 rows from a random key on, for the duration
//	overwrite   writes random keys for the duration; see also -txn, -rate and -suffix
//	count       scans the raw keys of the prefix, and checks that they ascend
//	transfer    moves money between -keys accounts for the duration, and checks the total; see also -client
//	read        reads one such account in each transaction; see also -client
//	stock       writes the rows that orders read
//	order       places orders for the duration, and checks their number; see also -client
//	split       divides the keys of transfers and orders into -keys ranges
//	failover    kills the process -pid, and waits until each of those ranges accepts a put
//	timestamps  takes one timestamp after the other, and watches the threads of the process -pid
//
// These use Cribwork's own Go client:
//
//	add, append  add to one key, or append to one log, in one-shot transactions
//	insert       puts new keys in one-shot transactions; see also -ttl
//	expire       does so while earlier keys expire, and reports how soon they were deleted
//	notify       puts a key for which a transaction waits
//	queue        appends jobs for which the workers wait
//	idle         keeps -keys transactions waiting until its input ends
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/tikv/client-go/v2/config"

	"cribwork/tests/clients/go/internal/client"
)

type options struct {
	endpoints                         []string
	prefix, suffix, shape, client     string
	first, keys, step, rate           int
	valueBytes, batch, workers, pid   int
	isTransactional, scansBeforeStart bool
	duration, ttl, pause              time.Duration
}

var actions = map[string]func(options) (*report, error){
	"fill": fill, "get": get, "put": put, "count": count, "transfer": transfer, "timestamps": timestamps,
	"stock": stock, "order": order, "split": split, "overwrite": overwrite, "scan": scan, "read": read,
	"failover": failover,
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}

func run(arguments []string) error {
	if len(arguments) == 0 || actions[arguments[0]] == nil {
		return fmt.Errorf("name an action: %s", strings.Join(slices.Sorted(maps.Keys(actions)), ", "))
	}
	var o options
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	endpoints := flags.String("endpoints", "", "the addresses of the nodes")
	logFile := flags.String("log", "", "the file for client-go's log")
	var security config.Security
	flags.StringVar(&security.ClusterSSLCA, "ca", "", "client-go: the authority of the nodes, for TLS")
	flags.StringVar(&security.ClusterSSLCert, "cert", "", "client-go: the user's certificate")
	flags.StringVar(&security.ClusterSSLKey, "key", "", "client-go: the user's key")
	flags.StringVar(&o.prefix, "prefix", "", "the start of every key")
	flags.StringVar(&o.shape, "shape", "uuid", "what follows it: uuid, counter or spread")
	flags.StringVar(&o.client, "client", "client-go", "transfer, read, order: client-go, or cribwork for our own Go client")
	flags.IntVar(&o.keys, "keys", 10_000, "the number of keys")
	flags.IntVar(&o.first, "first", 0, "fill: the number of the first key to write")
	flags.IntVar(&o.step, "step", 1, "fill: the distance between the numbers of two keys")
	flags.IntVar(&o.batch, "batch", 1, "fill: keys in each call")
	flags.BoolVar(&o.isTransactional, "txn", false, "fill, overwrite: write in transactions")
	flags.IntVar(&o.rate, "rate", 0, "overwrite: the most puts each second; 0 for no limit")
	flags.StringVar(&o.suffix, "suffix", "", "overwrite: the end of every key")
	flags.BoolVar(&o.scansBeforeStart, "scan-first", false, "get, put: scan the prefix first")
	flags.IntVar(&o.valueBytes, "value", 128, "the size of a value")
	flags.IntVar(&o.workers, "workers", 16, "calls in flight")
	flags.IntVar(&o.pid, "pid", 0, "timestamps, failover: the node's process")
	flags.DurationVar(&o.duration, "duration", 10*time.Second, "when to stop")
	flags.DurationVar(&o.ttl, "ttl", 0, "insert, expire: the time to live")
	flags.DurationVar(&o.pause, "pause", 5*time.Millisecond, "notify, queue: the pause before each write")
	if err := flags.Parse(arguments[1:]); err != nil {
		return err
	}
	if *endpoints == "" || min(o.keys, o.step, o.batch, o.valueBytes, o.workers) < 1 || shapes[o.shape] == nil {
		return fmt.Errorf("it needs -endpoints, positive numbers, and the shape uuid, counter or spread")
	}
	o.endpoints = strings.Split(*endpoints, ",")
	config.UpdateGlobal(func(global *config.Config) { global.Security = security })
	if err := client.Configure(*logFile); err != nil {
		return err
	}
	result, err := actions[arguments[0]](o)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
