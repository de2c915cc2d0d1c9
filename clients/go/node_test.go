package cribwork

import (
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// reply is how a scripted node handles one call.
type reply func(grpc.ServerStream) error

func respond(messages ...proto.Message) reply {
	return func(stream grpc.ServerStream) error {
		for _, message := range messages {
			if err := stream.SendMsg(message); err != nil {
				return err
			}
		}
		return nil
	}
}

func refuse(code codes.Code, name string) reply {
	return func(stream grpc.ServerStream) error {
		stream.SetTrailer(metadata.Pairs("cribwork-code", name, "cribwork-hint", "a hint"))
		return status.Error(code, "refused")
	}
}

func lose(grpc.ServerStream) error { return status.Error(codes.Unavailable, "lost") }

func hang(stream grpc.ServerStream) error {
	<-stream.Context().Done()
	return stream.Context().Err()
}

// request is a call that a scripted node has received.
type request struct {
	method, connection string
	body               []byte
}

func (r request) into(message proto.Message) { must(0, proto.Unmarshal(r.body, message)) }

// scriptedNode gives its replies in order, and then repeats the last.
type scriptedNode struct {
	address  string
	mutex    sync.Mutex
	replies  []reply
	requests []request
}

func serve(t *testing.T, replies ...reply) *scriptedNode {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	n := &scriptedNode{address: listener.Addr().String(), replies: replies}
	server := grpc.NewServer(grpc.UnknownServiceHandler(n.handle))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return n
}

func (n *scriptedNode) handle(_ any, stream grpc.ServerStream) error {
	// An empty message keeps the fields that it does not know.
	body := new(emptypb.Empty)
	if err := stream.RecvMsg(body); err != nil {
		return err
	}
	method, _ := grpc.MethodFromServerStream(stream)
	if method == methodHealth {
		return stream.SendMsg(body)
	}
	caller, _ := peer.FromContext(stream.Context())
	n.mutex.Lock()
	next := n.replies[min(len(n.requests), len(n.replies)-1)]
	n.requests = append(n.requests, request{method, caller.Addr.String(), must(proto.Marshal(body))})
	n.mutex.Unlock()
	return next(stream)
}

// received returns the requests of one method.
func (n *scriptedNode) received(method string) (found []request) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, r := range n.requests {
		if r.method == method {
			found = append(found, r)
		}
	}
	return found
}

func open(t *testing.T, keyspace string, endpoints ...string) *DB {
	db := must(Open(Config{Endpoints: endpoints, Keyspace: keyspace, Timeout: time.Minute}))
	t.Cleanup(db.Close)
	return db
}

var (
	timestamp = respond(&pb.ReadResponse{ReadTs: 5, KeyspacePrefix: []byte("x1")})
	commits   = respond(&pb.CommitResponse{Outcome: &pb.CommitResponse_Committed{Committed: &pb.Committed{CommitTs: 9}}})
	conflicts = respond(&pb.CommitResponse{Outcome: &pb.CommitResponse_Conflict{Conflict: &pb.Conflict{}}})
	applies   = respond(&pb.ApplyResponse{Outcome: &pb.ApplyResponse_Applied{Applied: &pb.Applied{CommitTs: 9}}})
	busy      = refuse(codes.ResourceExhausted, "CW-SERVER-BUSY")
	denied    = refuse(codes.PermissionDenied, "CW-AUTH-DENIED")
	tooOld    = refuse(codes.FailedPrecondition, "CW-TXN-TOO-OLD")
	undecided = refuse(codes.Unknown, "CW-CLIENT-UNKNOWN")
)
