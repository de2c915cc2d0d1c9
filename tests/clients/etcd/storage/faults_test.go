// Transformers and codecs that fail on demand. They are given to etcd3.New, so no private field of the store is needed.

package storage

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
)

var errBroken = errors.New("bits flipped")

type breakableCodec struct {
	runtime.Codec
	broken atomic.Bool
}

func (c *breakableCodec) Decode(data []byte, kind *schema.GroupVersionKind, into runtime.Object) (runtime.Object, *schema.GroupVersionKind, error) {
	if c.broken.Load() {
		return nil, nil, errBroken
	}
	return c.Codec.Decode(data, kind, into)
}

type replaceableTransformer struct {
	mutex   sync.Mutex
	current value.Transformer
	broken  atomic.Bool
}

func (r *replaceableTransformer) get() value.Transformer {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.current
}

func (r *replaceableTransformer) replace(next value.Transformer) (undo func()) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	previous := r.current
	r.current = next
	return func() { r.replace(previous) }
}

func (r *replaceableTransformer) TransformFromStorage(ctx context.Context, data []byte, key value.Context) ([]byte, bool, error) {
	if r.broken.Load() {
		return nil, false, errBroken
	}
	return r.get().TransformFromStorage(ctx, data, key)
}

func (r *replaceableTransformer) TransformToStorage(ctx context.Context, data []byte, key value.Context) ([]byte, error) {
	return r.get().TransformToStorage(ctx, data, key)
}

// UpdatePrefixTransformer implements suite.InterfaceWithPrefixTransformer. The suite changes the copy that it gets.
func (f *fixture) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) func() {
	return f.transformer.replace(modify(suite.NewPrefixTransformer([]byte(valuePrefix), false)))
}

// UpdateTransformer implements suite.InterfaceWithTransformerOverride.
func (f *fixture) UpdateTransformer(modify suite.TransformerModifier) func() {
	return f.transformer.replace(modify(f.transformer.get()))
}

// corruptObjectError returns an error of the private type by which the store recognises a corrupt object.
func corruptObjectError() error {
	failing := &replaceableTransformer{}
	failing.broken.Store(true)
	_, _, err := etcd3.WithCorruptObjErrorHandlingTransformer(failing).TransformFromStorage(context.Background(), nil, nil)
	return err
}
