// The calls of the suite. A case must run alone, in a process and a namespace of its own (see README.md).

package storage

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/util/feature"
	gates "k8s.io/component-base/featuregate/testing"
)

// These functions need only a store.

func TestClusterScopedWatch(t *testing.T) {
	suite.RunTestClusterScopedWatch(t.Context(), t, newFixture(t))
}

func TestConditionalDelete(t *testing.T) {
	suite.RunTestConditionalDelete(t.Context(), t, newFixture(t))
}

func TestCreateWithKeyExist(t *testing.T) {
	suite.RunTestCreateWithKeyExist(t.Context(), t, newFixture(t))
}

func TestCreateWithTTL(t *testing.T) {
	suite.RunTestCreateWithTTL(t.Context(), t, newFixture(t))
}

func TestDelayedWatchDelivery(t *testing.T) {
	suite.RunTestDelayedWatchDelivery(t.Context(), t, newFixture(t))
}

func TestDeleteTriggerWatch(t *testing.T) {
	suite.RunTestDeleteTriggerWatch(t.Context(), t, newFixture(t))
}

func TestDeleteWithConflict(t *testing.T) {
	suite.RunTestDeleteWithConflict(t.Context(), t, newFixture(t))
}

func TestDeleteWithSuggestion(t *testing.T) {
	suite.RunTestDeleteWithSuggestion(t.Context(), t, newFixture(t))
}

func TestDeleteWithSuggestionAndConflict(t *testing.T) {
	suite.RunTestDeleteWithSuggestionAndConflict(t.Context(), t, newFixture(t))
}

func TestDeleteWithSuggestionOfDeletedObject(t *testing.T) {
	suite.RunTestDeleteWithSuggestionOfDeletedObject(t.Context(), t, newFixture(t))
}

func TestGet(t *testing.T) {
	suite.RunTestGet(t.Context(), t, newFixture(t))
}

func TestGetListRecursivePrefix(t *testing.T) {
	suite.RunTestGetListRecursivePrefix(t.Context(), t, newFixture(t))
}

func TestGuaranteedUpdateChecksStoredData(t *testing.T) {
	suite.RunTestGuaranteedUpdateChecksStoredData(t.Context(), t, newFixture(t))
}

func TestGuaranteedUpdateWithConflict(t *testing.T) {
	suite.RunTestGuaranteedUpdateWithConflict(t.Context(), t, newFixture(t))
}

func TestGuaranteedUpdateWithSuggestionAndConflict(t *testing.T) {
	suite.RunTestGuaranteedUpdateWithSuggestionAndConflict(t.Context(), t, newFixture(t))
}

func TestGuaranteedUpdateWithTTL(t *testing.T) {
	suite.RunTestGuaranteedUpdateWithTTL(t.Context(), t, newFixture(t))
}

func TestKeySchema(t *testing.T) {
	suite.RunTestKeySchema(t.Context(), t, newFixture(t))
}

func TestListPaging(t *testing.T) {
	suite.RunTestListPaging(t.Context(), t, newFixture(t))
}

func TestListResourceVersionMatch(t *testing.T) {
	suite.RunTestListResourceVersionMatch(t.Context(), t, newFixture(t))
}

func TestNamespaceScopedList(t *testing.T) {
	suite.RunTestNamespaceScopedList(t.Context(), t, newFixture(t))
}

func TestNamespaceScopedWatch(t *testing.T) {
	suite.RunTestNamespaceScopedWatch(t.Context(), t, newFixture(t))
}

func TestPreconditionalDeleteWithOnlySuggestionPass(t *testing.T) {
	suite.RunTestPreconditionalDeleteWithOnlySuggestionPass(t.Context(), t, newFixture(t))
}

func TestPreconditionalDeleteWithSuggestion(t *testing.T) {
	suite.RunTestPreconditionalDeleteWithSuggestion(t.Context(), t, newFixture(t))
}

func TestSendInitialEventsBackwardCompatibility(t *testing.T) {
	suite.RunSendInitialEventsBackwardCompatibility(t.Context(), t, newFixture(t))
}

func TestTransformationFailure(t *testing.T) {
	suite.RunTestTransformationFailure(t.Context(), t, newFixture(t))
}

func TestUnconditionalDelete(t *testing.T) {
	suite.RunTestUnconditionalDelete(t.Context(), t, newFixture(t))
}

func TestValidateDeletionWithOnlySuggestionValid(t *testing.T) {
	suite.RunTestValidateDeletionWithOnlySuggestionValid(t.Context(), t, newFixture(t))
}

func TestValidateDeletionWithSuggestion(t *testing.T) {
	suite.RunTestValidateDeletionWithSuggestion(t.Context(), t, newFixture(t))
}

func TestWatch(t *testing.T) {
	suite.RunTestWatch(t.Context(), t, newFixture(t))
}

func TestWatchContextCancel(t *testing.T) {
	suite.RunTestWatchContextCancel(t.Context(), t, newFixture(t))
}

func TestWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	suite.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, newFixture(t))
}

func TestWatchError(t *testing.T) {
	suite.RunTestWatchError(t.Context(), t, newFixture(t))
}

func TestWatchErrorIsBlockingFurtherEvents(t *testing.T) {
	suite.RunWatchErrorIsBlockingFurtherEvents(t.Context(), t, newFixture(t))
}

func TestWatchFromNonZero(t *testing.T) {
	suite.RunTestWatchFromNonZero(t.Context(), t, newFixture(t))
}

func TestWatchInitializationSignal(t *testing.T) {
	suite.RunTestWatchInitializationSignal(t.Context(), t, newFixture(t))
}

func TestWatchListMatchSingle(t *testing.T) {
	suite.RunWatchListMatchSingle(t.Context(), t, newFixture(t))
}

func TestWatchSemanticInitialEventsExtended(t *testing.T) {
	suite.RunWatchSemanticInitialEventsExtended(t.Context(), t, newFixture(t))
}

func TestWatchSemantics(t *testing.T) {
	suite.RunWatchSemantics(t.Context(), t, newFixture(t))
}

func TestWatcherTimeout(t *testing.T) {
	suite.RunTestWatcherTimeout(t.Context(), t, newFixture(t))
}

// These functions take callbacks or settings.

func TestCreate(t *testing.T) {
	f := newFixture(t)
	suite.RunTestCreate(t.Context(), t, f, f.checkStored)
}

func TestGuaranteedUpdate(t *testing.T) {
	f := newFixture(t)
	suite.RunTestGuaranteedUpdate(t.Context(), t, f, f.checkStored)
}

func TestList(t *testing.T) {
	f := newFixture(t)
	suite.RunTestList(t.Context(), t, f, f.compact, false, f.lists)
}

func TestConsistentList(t *testing.T) {
	f := newFixture(t)
	suite.RunTestConsistentList(t.Context(), t, f, f.raiseRevision, false, true, false)
}

func TestGetListNonRecursive(t *testing.T) {
	f := newFixture(t)
	suite.RunTestGetListNonRecursive(t.Context(), t, f.raiseRevision, f)
}

func TestListContinuation(t *testing.T) {
	countOnlyListRequests(t)
	f := newFixture(t)
	suite.RunTestListContinuation(t.Context(), t, f, f.checkCalls)
}

func TestListContinuationWithFilter(t *testing.T) {
	countOnlyListRequests(t)
	f := newFixture(t)
	suite.RunTestListContinuationWithFilter(t.Context(), t, f, f.checkCalls)
}

func TestListPaginationRareObject(t *testing.T) {
	countOnlyListRequests(t)
	f := newFixture(t)
	suite.RunTestListPaginationRareObject(t.Context(), t, f, f.checkCalls)
}

// countOnlyListRequests keeps the compactor from reading its key in the background.
func countOnlyListRequests(t *testing.T) {
	gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.ListFromCacheSnapshot, false)
}

func TestListInconsistentContinuation(t *testing.T) {
	f := newFixture(t)
	suite.RunTestListInconsistentContinuation(t.Context(), t, f, f.compact)
}

func TestCompactRevision(t *testing.T) {
	f := newFixture(t)
	suite.RunTestCompactRevision(t.Context(), t, f, f.raiseRevision, f.compact)
}

func TestWatchFromZero(t *testing.T) {
	f := newFixture(t)
	suite.RunTestWatchFromZero(t.Context(), t, f, f.compact)
}

func TestStats(t *testing.T) {
	f := newFixture(t)
	suite.RunTestStats(t.Context(), t, f, f.codec, f.transformer, false)
}

func TestStatsWithSizes(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.EnableResourceSizeEstimation(f.podKeys))
	suite.RunTestStats(t.Context(), t, f, f.codec, f.transformer, true)
}

func TestProgressNotify(t *testing.T) {
	f := newFixture(t)
	suite.RunOptionalTestProgressNotify(t.Context(), t, f, f.raiseRevision)
}

func TestWatchDispatchBookmarkEvents(t *testing.T) {
	f := newFixture(t)
	suite.RunTestWatchDispatchBookmarkEvents(t.Context(), t, f, false)
}

// These functions read objects that cannot be decoded.

func TestDeleteExpectedDecodeError(t *testing.T) {
	f := newFixture(t)
	suite.RunTestDeleteExpectedTransformOrDecodeError(t.Context(), t, f, f.codec.broken.Store)
}

func TestDeleteExpectedTransformError(t *testing.T) {
	f := newFixture(t)
	suite.RunTestDeleteExpectedTransformOrDecodeError(t.Context(), t, f, f.transformer.broken.Store)
}

func TestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	f := newFixture(t)
	suite.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t.Context(), t, f, f.codec.broken.Store)
}

func TestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	f := newFixture(t)
	suite.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t.Context(), t, f)
}

func TestGetListWithErrorAggregation(t *testing.T) {
	f := newFixture(t)
	f.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(f.Interface, pods)
	suite.RunTestGetListWithErrorAggregation(t.Context(), t, f, corruptObjectError())
}

func TestGetListWithoutErrorAggregation(t *testing.T) {
	gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.AllowUnsafeMalformedObjectDeletion, false)
	f := newFixture(t)
	suite.RunTestGetListWithoutErrorAggregation(t.Context(), t, f, corruptObjectError())
}

func TestWatchWithUnsafeDelete(t *testing.T) {
	f := newFixture(t)
	suite.RunTestWatchWithUnsafeDelete(t.Context(), t, f, corruptObjectError())
}

// These cases go through the watch cache, which relies on progress requests and sends the bookmarks.

func TestCachedConsistentList(t *testing.T) {
	f := newFixture(t)
	suite.RunTestConsistentList(t.Context(), t, f.cached(t), f.raiseRevision, true, true, true)
}

func TestCachedWatchDispatchBookmarkEvents(t *testing.T) {
	f := newFixture(t)
	suite.RunTestWatchDispatchBookmarkEvents(t.Context(), t, f.cached(t), true)
}

func TestCachedWatchBookmarksWithCorrectResourceVersion(t *testing.T) {
	f := newFixture(t)
	suite.RunTestOptionalWatchBookmarksWithCorrectResourceVersion(t.Context(), t, f.cached(t))
}

// The benchmarks serve as concurrent load that must not fail. Their timings are ignored.

func benchmarkData() suite.BenchmarkData {
	const namespaces, podsPerNamespace, nodes = 4, 40, 8
	return suite.PrepareBenchmarkData(namespaces, podsPerNamespace, nodes)
}

func BenchmarkWriteThroughput(b *testing.B) {
	suite.RunBenchmarkWriteThroughput(b.Context(), b, newFixture(b), benchmarkData(), false, nil)
}

func BenchmarkStoreList(b *testing.B) {
	f, data := newFixture(b), benchmarkData()
	require.NoError(b, suite.PrecreateBenchmarkPods(b.Context(), f, data))
	suite.RunBenchmarkStoreList(b.Context(), b, f, data, false)
}

func BenchmarkStoreStats(b *testing.B) {
	f := newFixture(b)
	require.NoError(b, suite.PrecreateBenchmarkPods(b.Context(), f, benchmarkData()))
	// Only a sub-benchmark is repeated, so the namespace is filled once.
	b.Run("Filled", func(b *testing.B) { suite.RunBenchmarkStoreStats(b.Context(), b, f) })
}
