package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// strictDB turns a missing or incomplete row into an error. go-ycsb counts such a read as a success, even with
// dataintegrity=true, so a store that lost every row would pass. Workloads A to F only read rows whose insert was
// acknowledged.
type strictDB struct {
	ycsb.DB
	// With dataintegrity=true each value begins with its row's key, which shows the order of a scan.
	valuesHoldKeys bool
}

func (db strictDB) Read(ctx context.Context, table, key string, fields []string) (map[string][]byte, error) {
	row, err := db.DB.Read(ctx, table, key, fields)
	if err == nil && len(row) != len(fields) {
		err = fmt.Errorf("row %s has %d of %d fields", key, len(row), len(fields))
	}
	return row, err
}

func (db strictDB) Scan(ctx context.Context, table, start string, count int, fields []string) ([]map[string][]byte, error) {
	rows, err := db.DB.Scan(ctx, table, start, count, fields)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 || len(rows) > count {
		return nil, fmt.Errorf("a scan of up to %d rows from %s returned %d", count, start, len(rows))
	}
	if !db.valuesHoldKeys {
		return rows, nil
	}
	previous := ""
	for i, row := range rows {
		key, _, _ := strings.Cut(string(row[fields[0]]), ":")
		if len(row) != len(fields) || key <= previous || (i == 0 && key != start) {
			return nil, fmt.Errorf("row %d of a scan from %s is %q after %q, with %d fields", i, start, key, previous, len(row))
		}
		previous = key
	}
	return rows, nil
}
