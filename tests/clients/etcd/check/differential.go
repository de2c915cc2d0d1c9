// The differential test: every request goes to two servers, and their answers must be equal.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

const (
	// A run continues after a difference while both servers have the same revision, up to this many times.
	differencesMax = 25
	shownBytesMax  = 1500
)

// stop is the panic that ends a run which cannot continue.
type stop struct{ error }

// server is clientv3's connections to the nodes of one cluster. They never repeat a request. Requests are built as
// messages, because clientv3's options cannot express all wrong ones.
type server struct {
	nodes []*grpc.ClientConn
	// The faults of etcd 3.7 that normalise.go lists are excused only in a real etcd.
	isEtcd bool
}

// answer is the response to a request, or its error.
type answer struct {
	message proto.Message
	err     *status.Status
}

func (a answer) equal(b answer) bool {
	return a.err.Code() == b.err.Code() && a.err.Message() == b.err.Message() && proto.Equal(a.message, b.message)
}

func (a answer) String() string {
	if a.err != nil {
		return fmt.Sprintf("%v %q", a.err.Code(), a.err.Message())
	}
	return show(a.message)
}

var longText = regexp.MustCompile(`"((?:[^"\\]|\\.){24})(?:[^"\\]|\\.){40,}"|"(?:[^"\\]|\\.)*"`)

// show prints a message on one line, with long values shortened.
func show(message proto.Message) string {
	text := longText.ReplaceAllStringFunc(prototext.MarshalOptions{}.Format(message), func(quoted string) string {
		if start := longText.FindStringSubmatch(quoted)[1]; start != "" {
			return `"` + start + `..."`
		}
		return quoted
	})
	if len(text) > shownBytesMax {
		text = text[:shownBytesMax] + "..."
	}
	return "{" + text + "}"
}

// pair drives the reference and the subject, in this order in every array of two.
type pair struct {
	servers [2]server
	// The generator's revision and compacted revision follow the reference's answers.
	*generator
	started time.Time
	// What is running, for reports.
	step        string
	differences int
	// How often each method had each outcome, to show what a run has covered.
	outcomes map[string]int
	events   int
	watches  *watchPair
}

func differential(arguments []string) error {
	flags := flag.NewFlagSet("differential", flag.ContinueOnError)
	reference := flags.String("reference", "", "a real etcd of one member, HOST:PORT")
	subject := flags.String("subject", "", "the nodes of the cluster to test, separated by commas. "+
		"Both clusters need a watch progress interval of a few seconds at most")
	subjectIsEtcd := flags.Bool("subject-is-etcd", false, "the subject is a real etcd too")
	operations := flags.Uint("operations", 3000, "random operations, in addition to the scripts")
	seed := flags.Uint64("seed", 1, "selects the operations")
	valueBytes := flags.Uint("value-bytes", 64, "the size of the larger random values, at most 65536")
	if err := parse(flags, arguments, "reference", "subject"); err != nil {
		return err
	}
	p := &pair{started: time.Now(), outcomes: map[string]int{}}
	p.generator = &generator{Rand: rand.New(rand.NewPCG(*seed, 0)), valueBytes: int(min(*valueBytes, 1<<16))}
	for side, addresses := range []string{*reference, *subject} {
		p.servers[side].isEtcd = side == 0 || *subjectIsEtcd
		for address := range strings.SplitSeq(addresses, ",") {
			client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop(), MaxUnaryRetries: 1,
				DialOptions: []grpc.DialOption{grpc.WithNoProxy(), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32))}})
			if err != nil {
				return err
			}
			defer client.Close()
			p.servers[side].nodes = append(p.servers[side].nodes, client.ActiveConnection())
		}
	}
	err := p.run(int(*operations))
	requests := 0
	for _, outcome := range slices.Sorted(maps.Keys(p.outcomes)) {
		fmt.Printf("%7d %s\n", p.outcomes[outcome], outcome)
		requests += p.outcomes[outcome]
	}
	fmt.Printf("seed %d: %d requests, %d events, revision %d, %d differences, %.0f s\n",
		*seed, requests, p.events, p.revision, p.differences, time.Since(p.started).Seconds())
	if err == nil && p.differences > 0 {
		return errors.New("the servers differ")
	}
	return err
}

func (p *pair) run(operations int) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			stopped, ok := cause.(stop)
			if !ok {
				panic(cause)
			}
			err = fmt.Errorf("%s: %w", p.step, stopped.error)
		}
	}()
	p.step = "start"
	if revisions := p.revisions(); revisions != [2]int64{1, 1} {
		return fmt.Errorf("the servers are at revisions %v: start both without data", revisions)
	}
	p.revision = 1
	p.runScripts(openingScripts)
	for operation := range operations {
		p.step = fmt.Sprintf("operation %d", operation+1)
		p.randomOperation()
	}
	p.closeWatches()
	p.runScripts(closingScripts)
	return nil
}

func (p *pair) randomOperation() {
	switch n := p.IntN(1000); {
	case n < 230:
		p.send(p.put())
	case n < 480:
		p.send(p.get())
	case n < 530:
		p.send(p.deleteRange())
	case n < 860:
		p.send(p.txn())
	case n < 945:
		p.send(p.leaseRequest())
	case n < 955:
		p.keepAlive(p.lease(), p.lease())
	case n < 959:
		p.compact(p.compaction(), p.percent(50))
	case n < 961:
		p.contendForLock(p.IntN(2) == 0)
	case n < 963:
		p.contendForElection(p.IntN(2) == 0)
	default:
		p.randomWatchOperation()
	}
}

func (p *pair) stopf(format string, arguments ...any) {
	panic(stop{fmt.Errorf(format, arguments...)})
}

// differ reports a difference, and ends the run if later answers would only repeat it.
func (p *pair) differ(what string, reference, subject any) {
	p.differences++
	fmt.Printf("DIFFERENCE in %s (revision %d, compacted %d)\n  %s\n  reference: %v\n  subject:   %v\n",
		p.step, p.revision, p.compacted, what, reference, subject)
	if revisions := p.revisions(); revisions[0] != revisions[1] {
		p.stopf("the servers have diverged, to revisions %v", revisions)
	}
	if p.differences == differencesMax {
		p.stopf("too many differences")
	}
}

func (p *pair) revisions() (revisions [2]int64) {
	for side, got := range p.start(&pb.RangeRequest{Key: []byte{0}}).wait() {
		if got.err != nil {
			p.stopf("%s cannot be read: %v", sideNames[side], got)
		}
		revisions[side] = revisionOf(got.message)
	}
	return revisions
}

var sideNames = [2]string{"the reference", "the subject"}

func revisionOf(response proto.Message) int64 {
	if response, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		return response.GetHeader().GetRevision()
	}
	return 0
}

// nodes picks a node of each server. It draws one random number whatever the sizes of the clusters.
func (p *pair) nodes() (nodes [2]*grpc.ClientConn) {
	turn := p.IntN(1 << 30)
	for side, server := range p.servers {
		nodes[side] = server.nodes[turn%len(server.nodes)]
	}
	return nodes
}

// pending is a request that both servers are working on.
type pending [2]chan answer

func (c pending) wait() [2]answer { return [2]answer{<-c[0], <-c[1]} }

func (p *pair) start(request proto.Message) (call pending) {
	for side, node := range p.nodes() {
		call[side] = make(chan answer, 1)
		go func() { call[side] <- invoke(node, request) }()
	}
	return call
}

func invoke(node *grpc.ClientConn, request proto.Message) answer {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	method, response := methodOf(request)
	return answerOf(response, node.Invoke(ctx, method, request, response))
}

func answerOf(response proto.Message, err error) answer {
	if err != nil {
		return answer{err: status.Convert(err)}
	}
	return answer{message: response}
}

// send makes unary calls, compares their answers, and returns the reference's last response, or nil after an error.
func (p *pair) send(requests ...proto.Message) (response proto.Message) {
	for _, request := range requests {
		response = p.compare(request, p.start(request).wait())
	}
	return response
}

func (p *pair) compare(request proto.Message, answers [2]answer) proto.Message {
	p.count(request, answers[0])
	p.revision = max(p.revision, revisionOf(answers[0].message))
	for side := range answers {
		answers[side] = normalise(request, answers[side], time.Since(p.started))
	}
	if !answers[0].equal(answers[1]) {
		p.differ(nameOf(request)+show(request), answers[0], answers[1])
	}
	return answers[0].message
}

func (p *pair) count(request proto.Message, got answer) {
	outcome := "OK"
	if got.err != nil {
		outcome = got.err.Message()
	}
	p.outcomes[nameOf(request)+": "+outcome]++
}

func nameOf(message proto.Message) string {
	return string(message.ProtoReflect().Descriptor().Name())
}

// exchange opens a stream on both servers. Its functions send a request, and compare the next responses.
func (p *pair) exchange(method string) (send func(proto.Message), receive func(proto.Message), end func()) {
	ctx, end := context.WithTimeout(context.Background(), patience)
	streams := p.open(ctx, method)
	var last proto.Message
	send = func(request proto.Message) {
		last = request
		for _, stream := range streams {
			// The next receive returns the reason of a failure.
			_ = stream.SendMsg(request)
			if method == observeMethod {
				_ = stream.CloseSend()
			}
		}
	}
	receive = func(empty proto.Message) {
		var answers [2]answer
		for side, stream := range streams {
			response := proto.Clone(empty)
			answers[side] = answerOf(response, stream.RecvMsg(response))
		}
		p.compare(last, answers)
	}
	return send, receive, end
}

func (p *pair) open(ctx context.Context, method string) (streams [2]grpc.ClientStream) {
	for side, node := range p.nodes() {
		var err error
		streams[side], err = node.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
		if err != nil {
			p.stopf("%s refused %s: %w", sideNames[side], method, err)
		}
	}
	return streams
}

func (p *pair) keepAlive(leases ...int64) {
	send, receive, end := p.exchange(pb.Lease_LeaseKeepAlive_FullMethodName)
	defer end()
	for _, lease := range leases {
		send(&pb.LeaseKeepAliveRequest{ID: lease})
		receive(&pb.LeaseKeepAliveResponse{})
	}
}

// compact first lets the watchers catch up, because a compaction cancels those that happen to be behind.
func (p *pair) compact(revision int64, physical bool) {
	p.settleWatches()
	if p.send(&pb.CompactionRequest{Revision: revision, Physical: physical}) != nil {
		p.compacted = revision
	}
}
