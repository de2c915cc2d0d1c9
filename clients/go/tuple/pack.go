// Package tuple makes keys of several values, in FoundationDB's tuple encoding, as the Rust and Python clients do.
// Packed tuples sort element by element, and numbers of one type by their value.
//
//	tx.Put(tuple.Pack("scores", "ada", 9), value)
//	for row, err := range tx.Scan(ctx, tuple.Span("scores", "ada")) { ... }
package tuple

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/big"
	"math/bits"
	"reflect"
	"slices"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
)

// Tuple is a list of elements. It may be an element itself.
type Tuple []any

// UUID is an element of 16 bytes.
type UUID [16]byte

const integerBytesMax = 255

// A zero ends a string or a nested tuple, unless it is escaped.
var zero, escapedZero = []byte{0}, []byte{0, 0xff}

// Pack returns the key of some elements. An element is nil, a bool, an integer, a *big.Int of up to 255 bytes, a float,
// a string, a []byte, a [UUID] or a [Tuple], or has a type that is defined as one of them. Pack panics on any other.
//
// A string must be UTF-8, or [Unpack] refuses the key. Use a []byte for other text.
func Pack(elements ...any) []byte {
	key := []byte{}
	for _, element := range elements {
		if element == nil {
			key = append(key, tuples.CodeNil)
		} else {
			key = appendElement(key, element)
		}
	}
	return key
}

// Span returns the keys of all longer tuples that start with these elements. For the key of the tuple itself, see
// [cribwork.KeySpan].
func Span(elements ...any) cribwork.Span {
	prefix := slices.Clip(Pack(elements...))
	return cribwork.Span{Start: append(prefix, 0), End: append(prefix, 0xff)}
}

func appendElement(key []byte, element any) []byte {
	if number, ok := element.(*big.Int); ok {
		return appendInteger(key, number.Sign() < 0, number.Bytes())
	}
	switch value := reflect.ValueOf(element); {
	case element == nil:
		return append(key, escapedZero...)
	case value.Kind() == reflect.Bool && value.Bool():
		return append(key, tuples.CodeTrue)
	case value.Kind() == reflect.Bool:
		return append(key, tuples.CodeFalse)
	case value.CanInt() && value.Int() < 0:
		return appendInteger(key, true, magnitude(-uint64(value.Int())))
	case value.CanInt():
		return appendInteger(key, false, magnitude(uint64(value.Int())))
	case value.CanUint():
		return appendInteger(key, false, magnitude(value.Uint()))
	case value.Kind() == reflect.Float32:
		return appendFloat(key, tuples.CodeFloat32, binary.BigEndian.AppendUint32(nil, math.Float32bits(float32(value.Float()))))
	case value.Kind() == reflect.Float64:
		return appendFloat(key, tuples.CodeFloat64, binary.BigEndian.AppendUint64(nil, math.Float64bits(value.Float())))
	case value.Kind() == reflect.String:
		return appendString(key, tuples.CodeString, []byte(value.String()))
	case value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8:
		return appendString(key, tuples.CodeBytes, value.Bytes())
	case value.Kind() == reflect.Array && value.CanConvert(reflect.TypeFor[UUID]()):
		id := value.Convert(reflect.TypeFor[UUID]()).Interface().(UUID)
		return append(append(key, tuples.CodeUUID), id[:]...)
	case value.CanConvert(reflect.TypeFor[Tuple]()):
		key = append(key, tuples.CodeNested)
		for _, inner := range value.Convert(reflect.TypeFor[Tuple]()).Interface().(Tuple) {
			key = appendElement(key, inner)
		}
		return append(key, 0)
	}
	panic(fmt.Sprintf("tuple: an element cannot have the type %T", element))
}

func appendString(key []byte, code byte, text []byte) []byte {
	return append(append(append(key, code), bytes.ReplaceAll(text, zero, escapedZero)...), 0)
}

// magnitude returns a number without leading zeros, most significant byte first.
func magnitude(number uint64) []byte {
	return binary.BigEndian.AppendUint64(nil, number)[bits.LeadingZeros64(number)/8:]
}

func appendInteger(key []byte, isNegative bool, digits []byte) []byte {
	if len(digits) > integerBytesMax {
		panic(fmt.Sprintf("tuple: an integer has %d bytes; the limit is %d", len(digits), integerBytesMax))
	}
	size := byte(len(digits))
	if size > tuples.ShortIntegerBytesMax {
		size, digits = tuples.ShortIntegerBytesMax+1, append([]byte{size}, digits...)
	}
	if isNegative {
		return append(append(key, tuples.CodeZero-size), tuples.Invert(digits)...)
	}
	return append(append(key, tuples.CodeZero+size), digits...)
}

// appendFloat changes the bits so that they sort as the numbers do.
func appendFloat(key []byte, code byte, digits []byte) []byte {
	if digits[0]&0x80 != 0 {
		tuples.Invert(digits)
	} else {
		digits[0] ^= 0x80
	}
	return append(append(key, code), digits...)
}
