// Driver makes calls of the unmodified client-go for the suite in ../../prefix, whose driver.py describes the protocol.
//
//	driver HOST:PORT,... LOG_FILE
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

const absent = "-"

type driver struct {
	endpoints []string
	raw       *rawkv.Client
	store     *txnkv.Client
}

func main() {
	if err := client.Configure(os.Args[2]); err != nil {
		log.Fatal(err)
	}
	d, input := driver{endpoints: strings.Split(os.Args[1], ",")}, bufio.NewReader(os.Stdin)
	for {
		line, err := input.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		words := strings.Fields(line)
		if results, err := d.call(words[0], words[1:]); err != nil {
			fmt.Printf("error %q\n", err.Error())
		} else {
			fmt.Println("ok", strings.Join(results, " "))
		}
	}
}

func (d *driver) call(name string, words []string) ([]string, error) {
	switch name {
	case "connect":
		return nil, d.connect()
	case "txn_put", "txn_get", "txn_scan", "txn_reverse_scan":
		return d.callTxn(name, words)
	}
	ctx, args := context.Background(), client.Bytes(words...)
	number := func(index int) int { parsed, _ := strconv.Atoi(words[index]); return parsed }
	switch name {
	case "get":
		value, err := d.raw.Get(ctx, args[0])
		return []string{word(value)}, err
	case "put":
		return nil, d.raw.Put(ctx, args[0], args[1])
	case "put_with_ttl":
		return nil, d.raw.PutWithTTL(ctx, args[0], args[1], uint64(number(2)))
	case "ttl":
		seconds, err := d.raw.GetKeyTTL(ctx, args[0])
		if seconds == nil {
			return []string{absent}, err
		}
		return []string{fmt.Sprint(*seconds)}, err
	case "delete":
		return nil, d.raw.Delete(ctx, args[0])
	case "swap":
		if words[1] == absent {
			args[1] = nil
		}
		previous, _, err := d.raw.CompareAndSwap(ctx, args[0], args[1], args[2])
		return []string{word(previous)}, err
	case "batch_get":
		values, err := d.raw.BatchGet(ctx, args)
		return rows(args, values), err
	case "batch_put":
		var keys, values [][]byte
		for ; len(args) > 0; args = args[2:] {
			keys, values = append(keys, args[0]), append(values, args[1])
		}
		return nil, d.raw.BatchPut(ctx, keys, values)
	case "batch_delete":
		return nil, d.raw.BatchDelete(ctx, args)
	case "delete_range":
		return nil, d.raw.DeleteRange(ctx, args[0], args[1])
	case "scan":
		keys, values, err := d.raw.Scan(ctx, args[0], args[1], number(2))
		return rows(keys, values), err
	case "reverse_scan":
		keys, values, err := d.raw.ReverseScan(ctx, args[1], args[0], number(2))
		return rows(keys, values), err
	case "checksum":
		sum, err := d.raw.Checksum(ctx, args[0], args[1])
		return strings.Fields(fmt.Sprint(sum.Crc64Xor, sum.TotalKvs, sum.TotalBytes)), err
	}
	return nil, fmt.Errorf("there is no call %q", name)
}

func (d *driver) connect() error {
	raw, err := client.ConnectRaw(d.endpoints, nil)
	if err != nil {
		return err
	}
	store, err := client.ConnectTxn(d.endpoints, nil)
	if err != nil {
		return errors.Join(err, raw.Close())
	}
	if d.raw != nil {
		err = errors.Join(d.raw.Close(), d.store.Close())
	}
	d.raw, d.store = raw, store
	return err
}

func (d *driver) callTxn(name string, words []string) (results []string, err error) {
	txn, err := client.Begin(d.store, client.Optimistic, client.TwoPhase)
	if err != nil {
		return nil, err
	}
	var found []client.Row
	switch name {
	case "txn_put":
		for ; len(words) > 0 && err == nil; words = words[2:] {
			err = txn.Put(words[0], words[1])
		}
		if err == nil {
			err = txn.Commit(context.Background())
		}
	case "txn_get":
		var values map[string]string
		values, err = client.BatchGet(txn.GetSnapshot(), words...)
		for key, value := range values {
			found = append(found, client.Row{Key: key, Value: value})
		}
	case "txn_scan":
		found, err = client.Scan(txn.GetSnapshot(), words[0], words[1])
	case "txn_reverse_scan":
		found, err = client.ReverseScan(txn.GetSnapshot(), words[0], words[1])
	}
	for _, row := range found {
		results = append(results, row.Key, row.Value)
	}
	return results, err
}

func word(value []byte) string {
	if value == nil {
		return absent
	}
	return string(value)
}

// rows leaves out the keys without a value.
func rows(keys, values [][]byte) (words []string) {
	for i, value := range values {
		if value != nil {
			words = append(words, string(keys[i]), string(value))
		}
	}
	return words
}
