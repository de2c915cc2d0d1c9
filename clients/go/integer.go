package cribwork

import (
	"fmt"
	"strconv"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// Int returns the integer that a value holds as decimal text. Nil, which stands for an absent key, counts as 0.
func Int(value []byte) (int64, error) {
	if value == nil {
		return 0, nil
	}
	number, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil {
		return 0, &Error{Code: codeNotInteger, Message: fmt.Sprintf("%.40q is not an integer", value), kind: ErrNotInteger}
	}
	return number, nil
}

func integer(value []byte, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return Int(value)
}

func decimal(number int64) []byte { return strconv.AppendInt(nil, number, 10) }

// evaluate returns what the changes make of a value, as a node does. The result shares no memory with them.
func evaluate(value []byte, changes []*pb.Change) ([]byte, error) {
	for _, change := range changes {
		var err error
		switch action := withoutTTL(change).Action.(type) {
		case *pb.Change_Put:
			value = append([]byte{}, action.Put...)
		case *pb.Change_Delete:
			value = nil
		case *pb.Change_Add:
			value, err = combine(value, action.Add, func(a, b int64) (int64, bool) { return a + b, a+b < a == (b < 0) })
		case *pb.Change_Min:
			value, err = combine(value, action.Min, func(a, b int64) (int64, bool) { return min(a, b), true })
		case *pb.Change_Max:
			value, err = combine(value, action.Max, func(a, b int64) (int64, bool) { return max(a, b), true })
		}
		if err != nil {
			return nil, err
		}
	}
	return value, nil
}

func combine(value []byte, operand int64, operation func(a, b int64) (result int64, fits bool)) ([]byte, error) {
	if value == nil {
		return decimal(operand), nil
	}
	number, err := Int(value)
	if err != nil {
		return nil, err
	}
	result, fits := operation(number, operand)
	if !fits {
		message := fmt.Sprintf("the sum of %d and %d needs more than 64 bits", number, operand)
		return nil, &Error{Code: codeOverflow, Message: message, kind: ErrOverflow}
	}
	return decimal(result), nil
}
