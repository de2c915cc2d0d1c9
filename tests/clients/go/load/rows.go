package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
)

// shapes turn a key's number into what follows its prefix.
var shapes = map[string]func(number uint64) string{
	"counter": func(number uint64) string { return fmt.Sprintf("%012d", number) },
	// These keys have 16 bytes, and lie in all ranges that `split` makes.
	"spread": func(number uint64) string {
		key := binary.BigEndian.AppendUint32([]byte("bank"), uint32(rand.NewPCG(number, number).Uint64()))
		return string(binary.BigEndian.AppendUint64(key, number))
	},
	"uuid": func(number uint64) string {
		random := rand.NewPCG(number, number)
		high, low := random.Uint64(), random.Uint64()
		return fmt.Sprintf("%08x-%04x-4%03x-a%03x-%012x", high>>32, high>>16&0xffff, high&0xfff, low>>52, low&(1<<48-1))
	},
}

func (o options) key(number int) []byte { return []byte(o.prefix + shapes[o.shape](uint64(number))) }

// end lies above every key of the prefix.
func (o options) end() []byte { return []byte(o.prefix + "g") }

// value returns bytes that do not compress.
func (o options) value(random *rand.ChaCha8) []byte {
	value := make([]byte, o.valueBytes)
	_, _ = random.Read(value) // It never fails.
	return value
}
