// One server's side of a watch stream: what each watcher has received, and the rules that hold without a comparison.

package main

import (
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const (
	// The id of an answer to a progress request, and of a refusal.
	noWatchID = -1
	// The stream is not read while this many responses wait.
	responsesMax = 1024
	// A fragment with more than one event is smaller than this.
	fragmentBytesMax = 2 << 20
	pollInterval     = 5 * time.Millisecond
)

type watcher struct {
	create *pb.WatchCreateRequest
	// The revision of the store when the watcher was created.
	createdAt int64
	// The events since the last comparison.
	events []*mvccpb.Event
	// All events up to this revision have arrived.
	complete int64
	// The revision of the last periodic progress notification.
	notified int64
	// The last response was a fragment that announced more.
	unfinished bool
	fragmented bool
	compacted  bool
	canceled   bool
}

// accept takes a response with events, or a progress notification.
func (w *watcher) accept(response *pb.WatchResponse) error {
	revision := response.Header.GetRevision()
	switch {
	case w.compacted || w.canceled && len(response.Events) > 0:
		return errors.New("a response after the cancellation")
	case response.Fragment && !w.create.Fragment:
		return errors.New("a fragment that was not asked for")
	case w.create.Fragment && len(response.Events) > 1 && proto.Size(response) > fragmentBytesMax:
		return errors.New("a response that needs to be fragmented")
	case len(response.Events) == 0 && !w.create.ProgressNotify:
		return errors.New("a progress notification that was not asked for")
	case len(response.Events) == 0:
		w.notified = revision
		return w.progress(revision)
	}
	last := w.complete + 1
	for _, event := range response.Events {
		if event.Kv.GetModRevision() < last {
			return fmt.Errorf("an event of revision %d, when %d was complete", event.Kv.GetModRevision(), last-1)
		}
		last = event.Kv.GetModRevision()
	}
	if revision < last {
		return fmt.Errorf("an event of revision %d under a header of revision %d", last, revision)
	}
	w.complete, w.unfinished = last, response.Fragment
	if response.Fragment {
		w.complete, w.fragmented = last-1, true
	}
	w.events = ignoreBatching(w.events, response)
	return nil
}

func (w *watcher) progress(revision int64) error {
	if w.unfinished {
		return errors.New("progress between fragments")
	}
	w.complete = max(w.complete, revision)
	return nil
}

type watchStream struct {
	stream    grpc.ClientStream
	responses chan *pb.WatchResponse
	// Why the stream ended. It may be read once `responses` is closed.
	err      error
	watchers map[int64]*watcher
	// The watcher whose creation is awaited.
	creating *watcher
	// The creations and cancellations that have not been compared.
	answers []*pb.WatchResponse
	// The revision of the last answer to a progress request.
	progress int64
}

func newWatchStream(stream grpc.ClientStream) *watchStream {
	s := &watchStream{stream: stream, responses: make(chan *pb.WatchResponse, responsesMax), watchers: map[int64]*watcher{}}
	go func() {
		defer close(s.responses)
		for {
			response := &pb.WatchResponse{}
			if s.err = stream.RecvMsg(response); s.err != nil {
				return
			}
			s.responses <- response
		}
	}()
	return s
}

func (s *watchStream) send(request *pb.WatchRequest) {
	// The next receive returns the reason of a failure.
	_ = s.stream.SendMsg(request)
}

// receiveUntil handles responses until `done` holds. While none arrives it repeats `poll`, unless that is nil.
func (s *watchStream) receiveUntil(done func() bool, poll *pb.WatchRequest) error {
	for deadline := time.After(patience); !done(); {
		select {
		case response, open := <-s.responses:
			if !open {
				return fmt.Errorf("the stream ended: %w", s.err)
			}
			if err := s.handle(response); err != nil {
				return fmt.Errorf("%w: %s", err, show(response))
			}
		case <-time.After(pollInterval):
			if poll != nil {
				s.send(poll)
			}
		case <-deadline:
			return fmt.Errorf("no answer in %v", patience)
		}
	}
	return nil
}

func (s *watchStream) handle(response *pb.WatchResponse) error {
	w := s.watchers[response.WatchId]
	switch {
	case response.Created:
		if s.creating != nil && !response.Canceled {
			s.watchers[response.WatchId] = s.creating
		}
		s.creating = nil
	case response.WatchId == noWatchID && !response.Canceled && len(response.Events) == 0:
		return s.handleProgress(response.Header.GetRevision())
	case w == nil:
		return errors.New("a response for an unknown watcher")
	case ignoreSecondCancellation(w, response):
		return nil
	case !response.Canceled:
		return w.accept(response)
	case response.CompactRevision != 0:
		w.compacted = true
	}
	s.answers = append(s.answers, response)
	return nil
}

// handleProgress applies a revision only to the watchers that existed before it, because the answer to an earlier
// request may arrive after the creation of a watcher.
func (s *watchStream) handleProgress(revision int64) error {
	s.progress = max(s.progress, revision)
	for _, w := range s.watchers {
		if revision > w.createdAt {
			if err := w.progress(revision); err != nil {
				return err
			}
		}
	}
	return nil
}
