package tuple

import (
	"errors"
	"fmt"

	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
)

// DepthMax is how many tuples [Unpack] accepts within each other.
const DepthMax = tuples.DepthMax

// ErrMalformed means that a key is not a packed tuple.
var ErrMalformed = errors.New("tuple: the key is malformed")

// Unpack returns the elements of a key. An integer is an int64 if it fits, else a uint64 if it fits, else a *big.Int.
// The result shares no memory with the key.
func Unpack(key []byte) (Tuple, error) {
	elements, fault := tuples.Unpack[Tuple, UUID](key)
	if fault != "" {
		return nil, fmt.Errorf("%w: %.100q %s", ErrMalformed, key, fault)
	}
	return elements, nil
}
