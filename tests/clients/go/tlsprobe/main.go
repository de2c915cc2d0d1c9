// Tlsprobe writes and reads with the unmodified client-go over TLS, for the suite in ../../tls.
//
//	tlsprobe [-ca FILE [-cert FILE -key FILE]] -endpoints HOST:PORT,... -name NAME [-action ACTION -prefix PREFIX]
//
// Without an action, it stores NAME under the raw key "raw/NAME", and under the keys "a/NAME" and "z/NAME" in one
// transaction. The actions test rights: see actions.go.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
)

func main() {
	var security config.Security
	flag.StringVar(&security.ClusterSSLCA, "ca", "", "the authority of the nodes")
	flag.StringVar(&security.ClusterSSLCert, "cert", "", "the user's certificate")
	flag.StringVar(&security.ClusterSSLKey, "key", "", "the user's key")
	list := flag.String("endpoints", "", "the addresses of the nodes")
	name := flag.String("name", "", "the value, and the end of each key")
	action := flag.String("action", "", "what to do in place of the default")
	prefix := flag.String("prefix", "", "the start of the keys of the action")
	hidden := flag.String("hidden", "", "the start of the primaries of the action abandon; it must sort before the prefix")
	flag.Parse()
	config.UpdateGlobal(func(global *config.Config) { global.Security = security })

	endpoints := strings.Split(*list, ",")
	var err error
	if *action != "" {
		err = act(*action, &probe{endpoints: endpoints, prefix: *prefix, hidden: *hidden, value: *name}, security)
	} else if err = useRaw(context.Background(), endpoints, security, *name); err == nil {
		// The raw client goes first because its retries can be limited. This one would try to connect for 100 s.
		err = useTxn(context.Background(), endpoints, *name)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tlsprobe:", err)
		os.Exit(1)
	}
}

func useRaw(ctx context.Context, endpoints []string, security config.Security, name string) error {
	client, err := rawkv.NewClient(ctx, endpoints, security, fewRetries)
	if err != nil {
		return fmt.Errorf("cannot connect: %w", err)
	}
	defer client.Close()
	key := []byte("raw/" + name)
	if err := client.Put(ctx, key, []byte(name)); err != nil {
		return err
	}
	value, err := client.Get(ctx, key)
	if err == nil && string(value) != name {
		return fmt.Errorf("%s has the value %q", key, value)
	}
	return err
}

func useTxn(ctx context.Context, endpoints []string, name string) error {
	client, err := txnkv.NewClient(endpoints)
	if err != nil {
		return fmt.Errorf("cannot connect for transactions: %w", err)
	}
	defer client.Close()
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	keys := [][]byte{[]byte("a/" + name), []byte("z/" + name)}
	for _, key := range keys {
		if err := txn.Set(key, []byte(name)); err != nil {
			return err
		}
	}
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	if txn, err = client.Begin(); err != nil {
		return err
	}
	found, err := txn.BatchGet(ctx, keys)
	if err == nil && len(found) != len(keys) {
		return fmt.Errorf("read %d of %d keys", len(found), len(keys))
	}
	return err
}
