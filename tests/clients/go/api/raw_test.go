package api_test

import (
	"fmt"
	"hash/crc64"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/rawkv"
	"golang.org/x/sync/errgroup"

	"cribwork/tests/clients/go/internal/client"
)

// fillRaw writes count rows named 0000, 0001 and so on.
func (s space) fillRaw(raw *rawkv.Client, count int) (keys, values [][]byte) {
	s.Helper()
	for i := range count {
		keys = append(keys, s.bytes(fmt.Sprintf("%04d", i)))
		values = append(values, fmt.Appendf(nil, "value %d", i))
	}
	require.NoError(s, raw.BatchPut(s.Context(), keys, values))
	return keys, values
}

func (s space) rawGet(raw *rawkv.Client, name string, options ...rawkv.RawOption) []byte {
	s.Helper()
	value, err := raw.Get(s.Context(), s.bytes(name), options...)
	require.NoError(s, err)
	return value
}

func TestRawPutGetDelete(t *testing.T) {
	s := sharedSpace(t)
	raw, ctx := s.rawClient(), t.Context()
	require.Nil(t, s.rawGet(raw, "k"))
	for _, value := range [][]byte{[]byte("first"), {0, 0xff}, {}} {
		require.NoError(t, raw.Put(ctx, s.bytes("k"), value))
		require.Equal(t, value, s.rawGet(raw, "k"))
	}
	require.NoError(t, raw.Delete(ctx, s.bytes("k")))
	require.Nil(t, s.rawGet(raw, "k"))
	require.NoError(t, raw.Delete(ctx, s.bytes("k")))
}

func TestRawWritesWithoutAtomicMode(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient().SetAtomicForCAS(false)
	keys, values := s.fillRaw(raw, 3)
	require.NoError(t, raw.Put(t.Context(), keys[0], []byte("new")))
	require.NoError(t, raw.Delete(t.Context(), keys[1]))
	found, err := raw.BatchGet(t.Context(), keys)
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("new"), nil, values[2]}, found)
}

func TestRawBatchesSpanRanges(t *testing.T) {
	s := sharedSpace(t, "0700", "1400")
	raw := s.rawClient()
	keys, values := s.fillRaw(raw, 2000)
	require.NoError(t, raw.BatchDelete(t.Context(), keys[500:1500]))
	clear(values[500:1500])
	found, err := raw.BatchGet(t.Context(), keys)
	require.NoError(t, err)
	require.Equal(t, values, found)
}

func TestRawScansSpanRanges(t *testing.T) {
	s := sharedSpace(t, "0010", "0020")
	raw, ctx := s.rawClient(), t.Context()
	keys, values := s.fillRaw(raw, 30)
	reversed := func(rows [][]byte) [][]byte {
		rows = slices.Clone(rows)
		slices.Reverse(rows)
		return rows
	}
	for _, scan := range []struct{ from, to, limit int }{{0, 29, 100}, {5, 25, 12}, {10, 20, 10}, {9, 11, 1}} {
		count := min(scan.limit, scan.to-scan.from)
		foundKeys, foundValues, err := raw.Scan(ctx, keys[scan.from], keys[scan.to], scan.limit)
		require.NoError(t, err)
		require.Equal(t, keys[scan.from:][:count], foundKeys, "%+v", scan)
		require.Equal(t, values[scan.from:][:count], foundValues, "%+v", scan)

		foundKeys, foundValues, err = raw.ReverseScan(ctx, keys[scan.to], keys[scan.from], scan.limit)
		require.NoError(t, err)
		require.Equal(t, reversed(keys[scan.to-count:scan.to]), foundKeys, "reverse %+v", scan)
		require.Equal(t, reversed(values[scan.to-count:scan.to]), foundValues, "reverse %+v", scan)
	}
	foundKeys, foundValues, err := raw.Scan(ctx, keys[0], []byte(s.end()), rawkv.MaxRawKVScanLimit, rawkv.ScanKeyOnly())
	require.NoError(t, err)
	require.Equal(t, keys, foundKeys)
	require.Empty(t, slices.Concat(foundValues...))
}

func TestRawClientFollowsSplits(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient()
	keys, values := s.fillRaw(raw, 30)
	require.NoError(t, s.cluster.Split(s.keys("0010", "0020")...))
	_, found, err := raw.Scan(t.Context(), keys[0], []byte(s.end()), 100)
	require.NoError(t, err)
	require.Equal(t, values, found)
}

func TestRawDeleteRange(t *testing.T) {
	s := sharedSpace(t, "0010", "0020")
	raw := s.rawClient()
	keys, _ := s.fillRaw(raw, 30)
	require.NoError(t, raw.DeleteRange(t.Context(), keys[5], keys[25]))
	found, _, err := raw.Scan(t.Context(), keys[0], []byte(s.end()), 100)
	require.NoError(t, err)
	require.Equal(t, slices.Concat(keys[:5], keys[25:]), found)
}

func TestRawChecksum(t *testing.T) {
	s := sharedSpace(t, "0010", "0020")
	raw := s.rawClient()
	keys, values := s.fillRaw(raw, 30)
	var expected rawkv.RawChecksum
	for i := 5; i < 25; i++ {
		row := slices.Concat(keys[i], values[i])
		expected.Crc64Xor ^= crc64.Checksum(row, crc64.MakeTable(crc64.ECMA))
		expected.TotalKvs++
		expected.TotalBytes += uint64(len(row))
	}
	found, err := raw.Checksum(t.Context(), keys[5], keys[25])
	require.NoError(t, err)
	require.Equal(t, expected, found)
}

func TestRawTimeToLive(t *testing.T) {
	const hour = 3600
	s := sharedSpace(t)
	raw, ctx := s.rawClient(), t.Context()
	timeLeft := func(name string) *uint64 {
		seconds, err := raw.GetKeyTTL(ctx, s.bytes(name))
		require.NoError(t, err)
		return seconds
	}
	names := []string{"batch-brief", "batch-long", "forever"}
	require.NoError(t, raw.BatchPutWithTTL(ctx, client.Bytes(s.keys(names...)...), client.Bytes(names...), []uint64{1, hour, 0}))
	require.NoError(t, raw.PutWithTTL(ctx, s.bytes("brief"), []byte("brief"), 1))
	require.NoError(t, raw.PutWithTTL(ctx, s.bytes("long"), []byte("long"), hour))

	s.waitUntil("the brief keys expire", func() error {
		_, found, err := raw.Scan(ctx, []byte(s.prefix), []byte(s.end()), 10)
		if left := fmt.Sprintf("%s", found); err == nil && left != "[batch-long forever long]" {
			return fmt.Errorf("there are %s", left)
		}
		return err
	})
	require.Nil(t, s.rawGet(raw, "brief"))
	require.Nil(t, timeLeft("brief"))
	require.Zero(t, *timeLeft("forever"))
	require.InDelta(t, hour-300, *timeLeft("long"), 300)
	require.InDelta(t, hour-300, *timeLeft("batch-long"), 300)
	_, swapped, err := raw.CompareAndSwap(ctx, s.bytes("brief"), nil, []byte("again"))
	require.NoError(t, err)
	require.True(t, swapped, "an expired key is absent")
}

func TestRawCompareAndSwap(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient()
	a, b, empty := []byte("a"), []byte("b"), []byte{}
	for i, step := range []struct {
		expected, value, previous []byte
		swapped                   bool
	}{
		{a, b, nil, false},
		{empty, b, nil, false},
		{nil, a, nil, true},
		{nil, b, a, false},
		{b, b, a, false},
		{a, empty, a, true},
		{nil, b, empty, false},
		{empty, b, empty, true},
	} {
		previous, swapped, err := raw.CompareAndSwap(t.Context(), s.bytes("k"), step.expected, step.value)
		require.NoError(t, err)
		require.Equal(t, step.previous, previous, "step %d", i)
		require.Equal(t, step.swapped, swapped, "step %d", i)
	}
}

func TestRawCompareAndSwapLosesNoIncrement(t *testing.T) {
	const workers, increments = 6, 5
	s := sharedSpace(t)
	raw := s.rawClient()
	require.NoError(t, raw.Put(t.Context(), s.bytes("counter"), []byte("0")))
	var group errgroup.Group
	for range workers {
		group.Go(func() error {
			for seen, done := []byte("0"), 0; done < increments; {
				number, err := strconv.Atoi(string(seen))
				if err != nil {
					return err
				}
				var swapped bool
				if seen, swapped, err = raw.CompareAndSwap(t.Context(), s.bytes("counter"), seen, []byte(strconv.Itoa(number+1))); err != nil {
					return err
				}
				if swapped {
					done++
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
	require.Equal(t, strconv.Itoa(workers*increments), string(s.rawGet(raw, "counter")))
}

func TestRawColumnFamiliesAreSeparate(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient()
	families := []string{"default", "lock", "write"}
	for _, family := range families {
		require.NoError(t, raw.Put(t.Context(), s.bytes("k"), []byte(family), rawkv.SetColumnFamily(family)))
	}
	for _, family := range families {
		require.Equal(t, family, string(s.rawGet(raw, "k", rawkv.SetColumnFamily(family))))
	}
	require.Equal(t, "default", string(s.rawGet(raw, "k")))
}
