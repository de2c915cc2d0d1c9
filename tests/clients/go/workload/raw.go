package workload

import (
	"context"

	"github.com/tikv/client-go/v2/tikvrpc"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

// pendingWrite is the context key of the journal entry of a raw write.
type pendingWrite struct{}

// recordLostAnswers returns a hook for the raw client. client-go sends a raw write again when the connection
// fails, so one call may take effect twice, on TiKV too. The hook records each attempt that got no answer as
// a write of its own with an unknown outcome. An attempt that got a region error must have had no effect.
func recordLostAnswers(journal *history.Journal, next client.Hook) client.Hook {
	return func(call client.Call) (*tikvrpc.Response, error) {
		response, err := next(call)
		if entry, isWrite := call.Context.Value(pendingWrite{}).(history.Entry); isWrite && err != nil {
			entry.ID, entry.Error = 0, err.Error()
			journal.Record(&entry)
		}
		return response, err
	}
}

func writeRawRegister(w *worker) {
	op := history.Op{Kind: pick([]string{"put", "cas", "cas", "cas", "delete"}), Key: pick(keyNames("raw"))}
	if op.Kind == "cas" {
		op.Expected = w.rawGet(op.Key)
	}
	if op.Kind != "delete" {
		op.Value = w.uniqueValue()
	}
	entry := w.invoke()
	entry.Op = op
	w.journal.Record(entry)
	ctx := context.WithValue(context.Background(), pendingWrite{}, *entry)
	var err error
	switch key := []byte(op.Key); op.Kind {
	case "put":
		err = w.raw.Put(ctx, key, []byte(op.Value))
	case "delete":
		err = w.raw.Delete(ctx, key)
	case "cas":
		var expected, previous []byte
		if op.Expected != "" {
			expected = []byte(op.Expected)
		}
		previous, entry.Op.Swapped, err = w.raw.CompareAndSwap(ctx, key, expected, []byte(op.Value))
		entry.Op.Previous = history.Value(previous)
	}
	if err != nil {
		// The raw API has no error that promises that a write had no effect.
		w.complete(entry, history.Unknown, err)
		return
	}
	w.complete(entry, history.OK, nil)
}

func readRawRegister(w *worker) { w.rawGet(pick(keyNames("raw"))) }

func (w *worker) rawGet(key string) history.Value {
	entry := w.invoke()
	value, err := w.raw.Get(context.Background(), []byte(key))
	entry.Op = history.Op{Kind: "get", Key: key, Value: history.Value(value)}
	if err != nil {
		w.complete(entry, history.Failed, err)
	} else {
		w.complete(entry, history.OK, nil)
	}
	return entry.Op.Value
}
