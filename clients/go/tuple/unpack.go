package tuple

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"unicode/utf8"
)

// DepthMax is how many tuples [Unpack] accepts within each other.
const DepthMax = 100

// ErrMalformed means that a key is not a packed tuple.
var ErrMalformed = errors.New("tuple: the key is malformed")

// Unpack returns the elements of a key. An integer is an int64 if it fits, else a uint64 if it fits, else a *big.Int.
// The result shares no memory with the key.
func Unpack(key []byte) (Tuple, error) {
	r, elements := reader{rest: key}, Tuple{}
	for len(r.rest) > 0 && r.fault == "" {
		elements = append(elements, r.element(0))
	}
	if r.fault != "" {
		return nil, fmt.Errorf("%w: %.100q %s", ErrMalformed, key, r.fault)
	}
	return elements, nil
}

const endsEarly = "ends within an element"

// reader keeps the first fault that it meets. Its results are meaningless from then on.
type reader struct {
	rest  []byte
	fault string
}

func (r *reader) fail(fault string) {
	if r.fault == "" {
		r.rest, r.fault = nil, fault
	}
}

// take returns a copy of the next bytes.
func (r *reader) take(size int) []byte {
	taken := make([]byte, size)
	if copy(taken, r.rest) < size {
		r.fail(endsEarly)
	} else {
		r.rest = r.rest[size:]
	}
	return taken
}

func (r *reader) skip(expected []byte) (found bool) {
	r.rest, found = bytes.CutPrefix(r.rest, expected)
	return found
}

func (r *reader) element(depth int) any {
	switch code := r.take(1)[0]; {
	case code == codeNil:
		return nil
	case code == codeBytes:
		return r.text()
	case code == codeString:
		text := r.text()
		if !utf8.Valid(text) {
			r.fail("has a string that is not UTF-8")
		}
		return string(text)
	case code == codeNested:
		return r.nested(depth + 1)
	case codeLongNegative <= code && code <= codeLongPositive:
		return r.integer(code)
	case code == codeFloat32:
		return math.Float32frombits(binary.BigEndian.Uint32(r.float(4)))
	case code == codeFloat64:
		return math.Float64frombits(binary.BigEndian.Uint64(r.float(8)))
	case code == codeFalse || code == codeTrue:
		return code == codeTrue
	case code == codeUUID:
		return UUID(r.take(len(UUID{})))
	default:
		r.fail(fmt.Sprintf("has the unknown code %#02x", code))
		return nil
	}
}

func (r *reader) text() []byte {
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

func (r *reader) nested(depth int) Tuple {
	if depth > DepthMax {
		r.fail(fmt.Sprintf("has more than %d tuples within each other", DepthMax))
	}
	elements := Tuple{}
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

func (r *reader) integer(code byte) any {
	take, size := r.take, int(code)-codeZero
	if code < codeZero {
		take, size = func(size int) []byte { return invert(r.take(size)) }, -size
	}
	if size > shortIntegerBytesMax {
		size = int(take(1)[0])
	}
	number := new(big.Int).SetBytes(take(size))
	if code < codeZero {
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

func (r *reader) float(size int) []byte {
	digits := r.take(size)
	if digits[0]&0x80 == 0 {
		return invert(digits)
	}
	digits[0] ^= 0x80
	return digits
}
