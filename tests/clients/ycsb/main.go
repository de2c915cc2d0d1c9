// Command ycsb runs go-ycsb's core workload with go-ycsb's TiKV driver, or with its etcd driver if db=etcd. It stands
// in for the go-ycsb command, which links twenty other drivers and opens a profiling port on all interfaces.
//
//	ycsb load|run WORKLOAD_FILE [NAME=VALUE...]
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/tikv"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	"github.com/pingcap/go-ycsb/pkg/prop"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "ycsb:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	settings, err := parse(args)
	if err != nil {
		return err
	}
	measurement.InitMeasure(settings)
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	if err != nil {
		return fmt.Errorf("create the workload: %w", err)
	}
	name := settings.GetString("db", "tikv")
	creator := ycsb.GetDBCreator(name)
	if creator == nil {
		return errors.New("db must be tikv or etcd")
	}
	driver, err := creator.Create(settings)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	// The etcd driver reports missing rows itself, and its updates leave rows incomplete.
	if name == "tikv" {
		driver = strictDB{DB: driver, valuesHoldKeys: settings.GetBool(prop.DataIntegrity, prop.DataIntegrityDefault)}
	}
	client.NewClient(settings, workload, client.DbWrapper{DB: driver}).Run(context.Background())
	measurement.Output()
	return driver.Close()
}

func parse(args []string) (*properties.Properties, error) {
	if len(args) < 2 || (args[0] != "load" && args[0] != "run") {
		return nil, errors.New("usage: ycsb load|run WORKLOAD_FILE [NAME=VALUE...]")
	}
	settings, err := properties.LoadFile(args[1], properties.UTF8)
	if err != nil {
		return nil, err
	}
	settings.MustSet(prop.DoTransactions, strconv.FormatBool(args[0] == "run"))
	for _, arg := range args[2:] {
		name, value, ok := strings.Cut(arg, "=")
		if !ok {
			return nil, fmt.Errorf("%q is not NAME=VALUE", arg)
		}
		settings.MustSet(name, value)
	}
	return settings, nil
}
