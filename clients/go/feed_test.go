package cribwork

import (
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/feedpb"
)

func TestFeedResumesWithinATransaction(t *testing.T) {
	for name, ending := range map[string]reply{"ended": respond(), "failed": lose, "busy": busy, "silent": hang} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			begins := respond(
				&pb.FollowResponse{Checkpoint: 5, ClusterId: 77},
				&pb.FollowResponse{Changes: []*pb.Change{{Key: []byte("x1a"), StartTs: 6, CommitTs: 7}}})
			continues := respond(
				&pb.FollowResponse{Changes: []*pb.Change{{Key: []byte("x1b"), Deleted: true, StartTs: 6, CommitTs: 7}}})
			node := serve(t, timestamp, func(stream grpc.ServerStream) error {
				_ = begins(stream)
				return ending(stream)
			}, continues)
			feed := must(open(t, "shop", node.address).Follow(t.Context(), FeedOptions{}))
			put, deletion := must(feed.Next(t.Context())).Change, must(feed.Next(t.Context())).Change
			if string(put.Key) != "a" || put.Value == nil || string(deletion.Key) != "b" || deletion.Value != nil {
				t.Errorf("the changes are %+v and %+v", put, deletion)
			}
			sent, resumed := node.received(methodFollow), new(pb.FollowRequest)
			sent[1].into(resumed)
			wanted := &pb.FollowRequest{
				Spans:     []*pb.Span{{Start: []byte("x1"), End: []byte("x2")}},
				After:     &pb.Position{Ts: 7, StartTs: 6, Key: []byte("x1a")},
				ClusterId: 77, Identified: true, Scope: pb.Scope_SCOPE_KEYSPACE,
			}
			if !proto.Equal(resumed, wanted) || sent[0].connection == sent[1].connection {
				t.Errorf("it resumed with %v, from %s and %s", resumed, sent[0].connection, sent[1].connection)
			}
		})
	}
}

func TestFeedKeepsANodeThatIsOnlySlow(t *testing.T) {
	t.Parallel()
	asked := make(chan struct{}, 1)
	node := serve(t, func(stream grpc.ServerStream) error {
		<-asked
		return respond(&pb.FollowResponse{Checkpoint: 8, ClusterId: 77})(stream)
	}, func(stream grpc.ServerStream) error {
		asked <- struct{}{}
		return hang(stream)
	})
	feed := must(open(t, "", node.address).Follow(t.Context(), FeedOptions{After: Position{Timestamp: 5}}))
	if event := must(feed.Next(t.Context())); event.Position.String() != "8@77" {
		t.Error(event)
	}
}

func TestFeedReportsARefusedPosition(t *testing.T) {
	node := serve(t, refuse(codes.OutOfRange, "CW-FEED-TOO-OLD"))
	feed := must(open(t, "", node.address).Follow(t.Context(), FeedOptions{After: Position{Timestamp: 5}}))
	if _, err := feed.Next(t.Context()); !errors.Is(err, ErrTooOld) {
		t.Error(err)
	}
	feed.Close()
	if _, err := feed.Next(t.Context()); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}

func TestPositionsSurviveAsText(t *testing.T) {
	for text, p := range map[string]Position{
		"0@0":            {},
		"5@7":            {Timestamp: 5, Cluster: 7},
		"5@7.9":          {Timestamp: 5, Cluster: 7, History: 9},
		"5@7/3/612fff":   {5, 7, 0, 3, "a/\xff"},
		"5@7.9/3/612fff": {5, 7, 9, 3, "a/\xff"},
		"5@0/3/":         {5, 0, 0, 3, ""},
	} {
		if found, err := ParsePosition(text); found != p || p.String() != text || err != nil {
			t.Errorf("%s became %s: %v", p, found, err)
		}
	}
	for _, text := range []string{"", "@7", "5@7.", "5.9", "5@7/3", "5@7/3/a", "-5", "18446744073709551616"} {
		if _, err := ParsePosition(text); !errors.Is(err, ErrInvalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
