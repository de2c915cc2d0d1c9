package gateway

import (
	"io"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

func listen(t *testing.T) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	return listener
}

// balancer leads each connection to the next node, starting with the first.
func balancer(t *testing.T) []string { return balancerOf(t, endpoints()...) }

func balancerOf(t *testing.T, nodes ...string) []string {
	listener := listen(t)
	relay := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for turn := 0; ; turn++ {
			caller, err := listener.Accept()
			if err != nil {
				return
			}
			node := must(net.Dial("tcp", nodes[turn%len(nodes)]))
			go relay(node, caller)
			go relay(caller, node)
		}
	}()
	return []string{listener.Addr().String()}
}

// lossyRelay leads each call to the next node. It drops the response if loses says so.
func lossyRelay(t *testing.T, loses func(method string) bool) []string {
	var nodes []*grpc.ClientConn
	for _, address := range endpoints() {
		node := must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials())))
		t.Cleanup(func() { node.Close() })
		nodes = append(nodes, node)
	}
	var turn atomic.Int64
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		// An empty message keeps the fields that it does not know.
		request, response := new(emptypb.Empty), new(emptypb.Empty)
		if err := stream.RecvMsg(request); err != nil {
			return err
		}
		method, _ := grpc.MethodFromServerStream(stream)
		var trailer metadata.MD
		node := nodes[int(turn.Add(1))%len(nodes)]
		if err := node.Invoke(stream.Context(), method, request, response, grpc.Trailer(&trailer)); err != nil {
			stream.SetTrailer(trailer)
			return err
		}
		if loses(method) {
			return status.Error(codes.Unavailable, "the relay has dropped the response")
		}
		return stream.SendMsg(response)
	}))
	listener := listen(t)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return []string{listener.Addr().String()}
}
