package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// An order has the shape of TPC-C's New-Order. benches/src/order.rs has the same numbers.
const (
	warehouses = 64
	// Each warehouse has this many districts, customers and stock rows.
	districts = 10
	customers = 31
	stockRows = 500
	// All warehouses share the items.
	items      = 5000
	orderLines = 10
	// stockStride separates the stock rows of an order. It does not divide stockRows, so two orders share few of them.
	stockStride = 47

	customerBytes = 200
	stockBytes    = 100
	itemBytes     = 80
	orderBytes    = 30
	lineBytes     = 50
)

// table is the byte that follows a key's position.
type table byte

const (
	customerTable table = 'c'
	districtTable table = 'd'
	itemTable     table = 'i'
	lineTable     table = 'l'
	orderTable    table = 'o'
	stockTable    table = 's'
)

// shop holds the rows of the orders. They lie among the keys of the bank, so the same splits divide both.
type shop struct {
	client bankClient
	prefix string
}

func openShop(o options) (shop, error) {
	client, err := connectBank(o)
	return shop{client, o.prefix}, err
}

// key names a row of a warehouse. No split divides the rows of one warehouse.
func (s shop) key(warehouse int, of table, numbers ...int) string {
	key := append(spreadKey(s.prefix, warehouse, warehouses), byte(of))
	for _, number := range numbers {
		key = binary.BigEndian.AppendUint32(key, uint32(number))
	}
	return string(key)
}

func (s shop) itemKey(item int) string {
	return string(append(spreadKey(s.prefix, item, items), byte(itemTable)))
}

// stock writes the rows that orders read. A district's value counts its orders.
func stock(o options) (*report, error) {
	s, err := openShop(o)
	if err != nil {
		return nil, err
	}
	var rows []write
	for item := range items {
		rows = append(rows, write{s.itemKey(item), letters(itemBytes)})
	}
	for warehouse := range warehouses {
		for district := range districts {
			rows = append(rows, write{s.key(warehouse, districtTable, district), "0"})
		}
		for customer := range customers {
			rows = append(rows, write{s.key(warehouse, customerTable, customer), letters(customerBytes)})
		}
		for row := range stockRows {
			rows = append(rows, write{s.key(warehouse, stockTable, row), letters(stockBytes)})
		}
	}
	for batch := range slices.Chunk(rows, openBatch) {
		_, err := s.client.update(context.Background(), nil, func([]string) ([]write, error) { return batch, nil })
		if err != nil {
			return nil, err
		}
	}
	return &report{Operations: len(rows), Complete: true}, nil
}

// order places orders for the duration, and checks that the districts have counted each of them once.
func order(o options) (*report, error) {
	s, err := openShop(o)
	if err != nil {
		return nil, err
	}
	before, err := s.countOrders()
	if err != nil {
		return nil, err
	}
	var mutex sync.Mutex
	var latencies []time.Duration
	var conflicts int64
	result, err := drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		begun := time.Now()
		lost, err := s.placeOrder(ctx)
		mutex.Lock()
		defer mutex.Unlock()
		latencies = append(latencies, time.Since(begun))
		conflicts += int64(lost)
		return 1, err
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(latencies)
	result.P50Ms = milliseconds(latencies[len(latencies)/2])
	result.P99Ms = milliseconds(latencies[len(latencies)*99/100])
	result.Conflicts = conflicts
	result.MiB = 0
	after, err := s.countOrders()
	if err == nil && after-before != result.Operations {
		err = fmt.Errorf("%d orders were committed, but the districts have counted %d", result.Operations, after-before)
	}
	return result, err
}

// placeOrder reads 13 rows of one warehouse and 10 items. It writes 22 rows of that warehouse.
func (s shop) placeOrder(ctx context.Context) (conflicts int, err error) {
	warehouse := rand.N(warehouses)
	district := rand.N(districts)
	districtKey := s.key(warehouse, districtTable, district)
	// Every order of a warehouse reads its first customer, as TPC-C's orders read the warehouse's own row.
	reads := []string{
		districtKey,
		s.key(warehouse, customerTable, 0),
		s.key(warehouse, customerTable, 1+rand.N(customers-1)),
	}
	stockKeys := make([]string, orderLines)
	firstRow := rand.N(stockRows)
	for line := range stockKeys {
		stockKeys[line] = s.key(warehouse, stockTable, (firstRow+line*stockStride)%stockRows)
		reads = append(reads, stockKeys[line], s.itemKey(rand.N(items)))
	}
	return s.client.update(ctx, reads, func(values []string) ([]write, error) {
		if at := slices.Index(values, ""); at >= 0 {
			return nil, fmt.Errorf("the row %q is missing", reads[at])
		}
		placed, err := strconv.Atoi(values[0])
		if err != nil {
			return nil, err
		}
		number := placed + 1
		writes := []write{
			{districtKey, strconv.Itoa(number)},
			{s.key(warehouse, orderTable, district, number), letters(orderBytes)},
		}
		for line, stockKey := range stockKeys {
			lineKey := s.key(warehouse, lineTable, district, number, line)
			writes = append(writes, write{stockKey, letters(stockBytes)}, write{lineKey, letters(lineBytes)})
		}
		return writes, nil
	})
}

func (s shop) countOrders() (int, error) {
	var keys []string
	for warehouse := range warehouses {
		for district := range districts {
			keys = append(keys, s.key(warehouse, districtTable, district))
		}
	}
	ts, err := s.client.timestamp()
	if err != nil {
		return 0, err
	}
	counts, err := s.client.balancesAt(ts, keys)
	if err != nil {
		return 0, fmt.Errorf("the districts cannot be read; the action stock writes them: %w", err)
	}
	total := 0
	for _, count := range counts {
		total += count
	}
	return total, nil
}

// letters returns a random value.
func letters(length int) string {
	var text strings.Builder
	text.Grow(length)
	for range length {
		text.WriteByte('a' + rand.N[byte](26))
	}
	return text.String()
}
