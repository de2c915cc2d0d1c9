// Package tuples decodes the keys of package tuple. The client needs that for its errors, and cannot import that package.
package tuples

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/big"
	"unicode/utf8"
)

// The first byte of an element.
const (
	CodeNil          = 0x00
	CodeBytes        = 0x01
	CodeString       = 0x02
	CodeNested       = 0x05
	CodeLongNegative = 0x0b
	// The code of an integer of up to 8 bytes differs from this by its length.
	CodeZero         = 0x14
	CodeLongPositive = 0x1d
	CodeFloat32      = 0x20
	CodeFloat64      = 0x21
	CodeFalse        = 0x26
	CodeTrue         = 0x27
	CodeUUID         = 0x30
)

const (
	ShortIntegerBytesMax = 8
	DepthMax             = 100
)

// A zero ends a string or a nested tuple, unless it is escaped.
var zero, escapedZero = []byte{0}, []byte{0, 0xff}

// Unpack returns the elements of a key, or else what is wrong with it. T is the type of a tuple, and U that of a UUID.
func Unpack[T ~[]any, U ~[16]byte](key []byte) (elements T, fault string) {
	r, elements := reader[T, U]{rest: key}, T{}
	for len(r.rest) > 0 && r.fault == "" {
		elements = append(elements, r.element(0))
	}
	return elements, r.fault
}

const endsEarly = "ends within an element"

// reader keeps the first fault that it meets. Its results are meaningless from then on.
type reader[T ~[]any, U ~[16]byte] struct {
	rest  []byte
	fault string
}

func (r *reader[T, U]) fail(fault string) {
	if r.fault == "" {
		r.rest, r.fault = nil, fault
	}
}

// take returns a copy of the next bytes.
func (r *reader[T, U]) take(size int) []byte {
	taken := make([]byte, size)
	if copy(taken, r.rest) < size {
		r.fail(endsEarly)
	} else {
		r.rest = r.rest[size:]
	}
	return taken
}

func (r *reader[T, U]) skip(expected []byte) (found bool) {
	r.rest, found = bytes.CutPrefix(r.rest, expected)
	return found
}

func (r *reader[T, U]) element(depth int) any {
	switch code := r.take(1)[0]; {
	case code == CodeNil:
		return nil
	case code == CodeBytes:
		return r.text()
	case code == CodeString:
		text := r.text()
		if !utf8.Valid(text) {
			r.fail("has a string that is not UTF-8")
		}
		return string(text)
	case code == CodeNested:
		return r.nested(depth + 1)
	case CodeLongNegative <= code && code <= CodeLongPositive:
		return r.integer(code)
	case code == CodeFloat32:
		return math.Float32frombits(binary.BigEndian.Uint32(r.float(4)))
	case code == CodeFloat64:
		return math.Float64frombits(binary.BigEndian.Uint64(r.float(8)))
	case code == CodeFalse || code == CodeTrue:
		return code == CodeTrue
	case code == CodeUUID:
		return U(r.take(len(U{})))
	default:
		r.fail(fmt.Sprintf("has the unknown code %#02x", code))
		return nil
	}
}

func (r *reader[T, U]) text() []byte {
	text := []byte{}
	for r.fault == "" {
		if r.skip(escapedZero) {
			text = append(text, 0)
		} else if r.skip(zero) {
			break
		} else if size := bytes.IndexByte(r.rest, 0); size < 0 {
			r.fail(endsEarly)
		} else {
			text = append(text, r.take(size)...)
		}
	}
	return text
}

func (r *reader[T, U]) nested(depth int) T {
	if depth > DepthMax {
		r.fail(fmt.Sprintf("has more than %d tuples within each other", DepthMax))
	}
	elements := T{}
	for r.fault == "" {
		if r.skip(escapedZero) {
			elements = append(elements, nil)
		} else if r.skip(zero) {
			break
		} else {
			elements = append(elements, r.element(depth))
		}
	}
	return elements
}

func (r *reader[T, U]) integer(code byte) any {
	take, size := r.take, int(code)-CodeZero
	if code < CodeZero {
		take, size = func(size int) []byte { return Invert(r.take(size)) }, -size
	}
	if size > ShortIntegerBytesMax {
		size = int(take(1)[0])
	}
	number := new(big.Int).SetBytes(take(size))
	if code < CodeZero {
		number.Neg(number)
	}
	switch {
	case number.IsInt64():
		return number.Int64()
	case number.IsUint64():
		return number.Uint64()
	}
	return number
}

func (r *reader[T, U]) float(size int) []byte {
	digits := r.take(size)
	if digits[0]&0x80 == 0 {
		return Invert(digits)
	}
	digits[0] ^= 0x80
	return digits
}

// Invert flips all bits in place.
func Invert(digits []byte) []byte {
	for i := range digits {
		digits[i] ^= 0xff
	}
	return digits
}
