package tuple

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"os"
	"strconv"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
)

type hexBytes []byte

func (h *hexBytes) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}

// element is nil, or has one field.
type element struct {
	Bytes, UUID                *hexBytes
	String, Int, Float, Double *string
	Bool                       *bool
	Tuple                      *[]*element
}

type vectors struct {
	Tuples []struct {
		Elements []*element
		Packed   hexBytes
	}
	Ranges []struct {
		Elements   []*element
		Start, End hexBytes
	}
	Prefixes []struct{ Prefix, End hexBytes }
	Invalid  []hexBytes
}

func load(t testing.TB) (v vectors) {
	text, err := os.ReadFile("../../vectors.json")
	if errors.Is(err, os.ErrNotExist) {
		t.Skip("the vectors are in Cribwork's repository, outside this module")
	}
	if err := errors.Join(err, json.Unmarshal(text, &v)); err != nil {
		t.Fatal(err)
	}
	if min(len(v.Tuples), len(v.Ranges), len(v.Prefixes), len(v.Invalid)) == 0 {
		t.Fatal("a kind of vector is missing")
	}
	return v
}

func tupleOf(elements []*element) Tuple {
	values := Tuple{}
	for _, e := range elements {
		values = append(values, e.value())
	}
	return values
}

func (e *element) value() any {
	switch {
	case e == nil:
		return nil
	case e.Bytes != nil:
		return []byte(*e.Bytes)
	case e.UUID != nil:
		return UUID(*e.UUID)
	case e.String != nil:
		return *e.String
	case e.Bool != nil:
		return *e.Bool
	case e.Tuple != nil:
		return tupleOf(*e.Tuple)
	case e.Float != nil:
		bits, _ := strconv.ParseUint(*e.Float, 16, 32)
		return math.Float32frombits(uint32(bits))
	case e.Double != nil:
		bits, _ := strconv.ParseUint(*e.Double, 16, 64)
		return math.Float64frombits(bits)
	}
	if number, err := strconv.ParseInt(*e.Int, 10, 64); err == nil {
		return number
	}
	number, _ := strconv.ParseUint(*e.Int, 10, 64)
	return number
}

// describe shows types too, and tells the two zeros apart.
func describe(value any) string {
	elements, isTuple := value.(Tuple)
	if !isTuple {
		return fmt.Sprintf("%T:%v", value, value)
	}
	text := "("
	for _, inner := range elements {
		text += strconv.Quote(describe(inner))
	}
	return text + ")"
}

func roundTrip(t *testing.T, elements Tuple, packed []byte) {
	t.Helper()
	if key := Pack(elements...); !bytes.Equal(key, packed) {
		t.Errorf("%v packs as %x, not %x", elements, key, packed)
	}
	if found, err := Unpack(packed); err != nil || describe(found) != describe(elements) {
		t.Errorf("%x unpacks as %s, not %s: %v", packed, describe(found), describe(elements), err)
	}
}

func TestVectors(t *testing.T) {
	v := load(t)
	for _, it := range v.Tuples {
		roundTrip(t, tupleOf(it.Elements), it.Packed)
	}
	for _, it := range v.Ranges {
		if span := Span(tupleOf(it.Elements)...); !bytes.Equal(span.Start, it.Start) || !bytes.Equal(span.End, it.End) {
			t.Errorf("the span is %x, not %x to %x", span, it.Start, it.End)
		}
	}
	for _, it := range v.Prefixes {
		if span := cribwork.Prefix(it.Prefix); !bytes.Equal(span.Start, it.Prefix) || !bytes.Equal(span.End, it.End) {
			t.Errorf("the span is %x, not %x to %x", span, it.Prefix, it.End)
		}
	}
	for _, key := range v.Invalid {
		if found, err := Unpack(key); !errors.Is(err, ErrMalformed) {
			t.Errorf("%x unpacks as %v", key, found)
		}
	}
}

func TestElementsThatTheVectorsLack(t *testing.T) {
	large := new(big.Int).Lsh(big.NewInt(1), 64)
	for packed, value := range map[string]any{
		"1d09010000000000000000": large,
		"0bf6feffffffffffffffff": new(big.Int).Neg(large),
	} {
		key, _ := hex.DecodeString(packed)
		roundTrip(t, Tuple{value}, key)
	}
}

func TestDefinedTypesPackAsTheirBase(t *testing.T) {
	type name string
	type id [16]byte
	key := Pack(name("a"), int8(-3), uint16(300), id{1}, []any{nil}, json.RawMessage("b"), big.NewInt(7))
	if wanted := Pack("a", -3, 300, UUID{1}, Tuple{nil}, []byte("b"), 7); !bytes.Equal(key, wanted) {
		t.Errorf("the key is %x, not %x", key, wanted)
	}
}

func TestPackPanicsOnOtherTypes(t *testing.T) {
	for _, value := range []any{struct{}{}, []int{1}, [4]byte{}, new(big.Int).Lsh(big.NewInt(1), 8*integerBytesMax)} {
		func() {
			defer func() { _ = recover() }()
			t.Errorf("a %T packs as %x", value, Pack(value))
		}()
	}
}

func TestDepthIsLimited(t *testing.T) {
	for _, depth := range []int{DepthMax, DepthMax + 1} {
		key := append(bytes.Repeat([]byte{tuples.CodeNested}, depth), make([]byte, depth)...)
		if _, err := Unpack(key); (err != nil) != (depth > DepthMax) {
			t.Errorf("at depth %d: %v", depth, err)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(Pack(nil, "a\x00", []byte{0xff}, Tuple{nil, -300}, 1.5, true, UUID{}))
	f.Fuzz(func(t *testing.T, key []byte) {
		if elements, err := Unpack(key); err == nil {
			roundTrip(t, elements, Pack(elements...))
		}
	})
}
