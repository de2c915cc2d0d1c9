// A store of kube-apiserver on the endpoints under test, and the callbacks that the suite takes.

package storage

import (
	"context"
	"flag"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/utils/clock"
)

const (
	// The suite writes keys below podPrefix, and one of its tests expects values to start with valuePrefix.
	podPrefix   = "/pods/"
	valuePrefix = "test!"

	patience = time.Minute
	poll     = 20 * time.Millisecond
)

var (
	endpoints = flag.String("endpoints", "", "URLs of an unused namespace, separated by commas")
	pods      = schema.GroupResource{Resource: "pods"}
	versioner = storage.APIObjectVersioner{}
)

func newPod() runtime.Object     { return &example.Pod{} }
func newPodList() runtime.Object { return &example.PodList{} }

// fixture is a store whose transformer and codec a test can replace or break.
type fixture struct {
	storage.Interface
	client      *kubernetes.Client
	reads       *suite.KVRecorder
	lists       *suite.KubernetesRecorder
	codec       *breakableCodec
	prefixer    *suite.PrefixTransformer
	transformer *replaceableTransformer
}

func newFixture(t testing.TB) *fixture {
	require.NotEmpty(t, *endpoints, "-endpoints is required")
	client, err := kubernetes.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })

	f := &fixture{client: client, codec: &breakableCodec{Codec: podCodec(t)}}
	f.lists = suite.NewKubernetesRecorder(client.Kubernetes)
	f.reads = suite.NewKVRecorder(client.KV, f.lists)
	client.KV, client.Kubernetes = f.reads, f.lists
	f.prefixer = suite.NewPrefixTransformer([]byte(valuePrefix), false)
	f.transformer = &replaceableTransformer{current: f.prefixer}

	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	// By default a lease is shared for a minute, and objects would outlive their time to live by as much.
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	store, err := etcd3.New(client, compactor, f.codec, newPod, newPodList, "", podPrefix, pods, f.transformer, leases,
		etcd3.NewDefaultDecoder(f.codec, versioner), versioner)
	require.NoError(t, err)
	t.Cleanup(store.Close)
	f.Interface = store

	// The first list also finds out whether the server has RangeStream, so no test counts that attempt.
	list := &example.PodList{}
	require.NoError(t, f.GetList(t.Context(), podPrefix, storage.ListOptions{Recursive: true, Predicate: storage.Everything}, list))
	require.Equal(t, "1", list.ResourceVersion, "each case needs an unused namespace")
	f.takeReads()
	return f
}

func podCodec(t testing.TB) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	builder := runtime.NewSchemeBuilder(example.AddToScheme, examplev1.AddToScheme)
	require.NoError(t, builder.AddToScheme(scheme))
	return serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
}

// cached puts kube-apiserver's watch cache in front of the store.
func (f *fixture) cached(t testing.TB) storage.Interface {
	hasProgress := func() bool { return feature.DefaultFeatureSupportChecker.Supports(storage.RequestWatchProgress) }
	require.Eventually(t, hasProgress, patience, poll, "the server's version must allow progress requests")
	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             f.Interface,
		Versioner:           versioner,
		GroupResource:       pods,
		ResourcePrefix:      podPrefix,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		KeyFunc:             func(pod runtime.Object) (string, error) { return storage.NamespaceKeyFunc(podPrefix, pod) },
		GetAttrsFunc:        storage.DefaultNamespaceScopedAttr,
		NewFunc:             newPod,
		NewListFunc:         newPodList,
		Codec:               f.codec,
	})
	require.NoError(t, err)
	t.Cleanup(cache.Stop)
	require.NoError(t, cache.Wait(t.Context()))
	delegator := cacher.NewCacheDelegator(cache, f.Interface)
	t.Cleanup(delegator.Stop)
	return delegator
}

// checkStored reads a key past the store. It must hold a pod without the fields that the store derives.
func (f *fixture) checkStored(ctx context.Context, t *testing.T, key string) {
	response, err := f.client.KV.Get(ctx, key)
	require.NoError(t, err)
	require.Len(t, response.Kvs, 1)
	encoded, hasPrefix := strings.CutPrefix(string(response.Kvs[0].Value), valuePrefix)
	require.True(t, hasPrefix)
	pod := &example.Pod{}
	require.NoError(t, runtime.DecodeInto(f.codec, []byte(encoded), pod))
	require.Empty(t, pod.ResourceVersion+pod.SelfLink)
}

func (f *fixture) takeReads() uint64 {
	return f.reads.GetReadsAndReset() + f.reads.GetStreamReadsAndReset()
}

// checkCalls compares the work of a list with what it needs. The store doubles its limit after each page.
func (f *fixture) checkCalls(t *testing.T, pageSize, objects uint64) {
	require.Equal(t, objects, f.prefixer.GetReadsAndReset(), "decoded objects")
	pages := uint64(1)
	for pageSize > 0 && pageSize*(1<<pages-1) < objects {
		pages++
	}
	require.Equal(t, pages, f.takeReads(), "range requests")
}

// compact compacts as kube-apiserver does, and waits until the store's watch has reported it.
func (f *fixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	require.NoError(t, err)
	marker, err := f.client.KV.Get(ctx, "compact_rev_key")
	require.NoError(t, err)
	var version int64
	if len(marker.Kvs) > 0 {
		version = marker.Kvs[0].Version
	}
	_, _, compacted, err := etcd3.Compact(ctx, f.client.Client, version, revision)
	require.NoError(t, err)
	require.Equal(t, revision, compacted)
	require.Eventually(t, func() bool { return f.CompactRevision() == revision }, patience, poll)
}

func (f *fixture) raiseRevision(ctx context.Context, t *testing.T) int64 {
	response, err := f.client.KV.Put(ctx, "unrelated", "")
	require.NoError(t, err)
	return response.Header.Revision
}

func (f *fixture) podKeys(ctx context.Context) ([]string, error) {
	response, err := f.client.KV.Get(ctx, podPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, pair := range response.Kvs {
		keys = append(keys, string(pair.Key))
	}
	return keys, nil
}
