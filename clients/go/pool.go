package cribwork

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	responseBytesMax = 64 << 20
	// Fixed windows spare the pings by which gRPC measures a link. A feed reads ahead by one stream window.
	streamWindowBytes     = 4 << 20
	connectionWindowBytes = 16 << 20
	connectTimeout        = 10 * time.Second
	// After a failure, an endpoint gets calls only if no other is ready. The time doubles until a call succeeds there.
	avoidMin = time.Second
	avoidMax = 16 * time.Second
)

// pool keeps one connection to each endpoint, and replaces it after a failure. Behind a load balancer, only a new
// connection can reach another node.
type pool struct {
	options []grpc.DialOption
	// life ends when the client is closed.
	life context.Context
	end  context.CancelFunc

	mutex     sync.Mutex
	endpoints []endpoint
	turn      int
}

type endpoint struct {
	address    string
	current    *link
	avoidFor   time.Duration
	avoidUntil time.Time
}

// link is a connection. Once it has been replaced, its last call closes it.
type link struct {
	*grpc.ClientConn
	endpoint *endpoint
	calls    int
}

// settle waits until the connection is made or has failed. It returns false if the context ends first.
func (l *link) settle(ctx context.Context) bool {
	for {
		state := l.GetState()
		if state == connectivity.Idle {
			l.Connect()
		} else if state != connectivity.Connecting {
			return true
		}
		if !l.WaitForStateChange(ctx, state) {
			return false
		}
	}
}

func newPool(config Config) *pool {
	transport := insecure.NewCredentials()
	if config.TLS != nil {
		transport = credentials.NewTLS(config.TLS)
	}
	p := &pool{turn: rand.N(len(config.Endpoints)), options: []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(responseBytesMax)),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(connectionWindowBytes),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           grpcbackoff.Config{BaseDelay: pauseMax / 4, Multiplier: 2, Jitter: 0.2, MaxDelay: pauseMax},
			MinConnectTimeout: connectTimeout,
		}),
	}}
	p.life, p.end = context.WithCancel(context.Background())
	for _, address := range config.Endpoints {
		p.endpoints = append(p.endpoints, endpoint{address: address})
	}
	return p
}

// dial does not wait for the connection.
func (p *pool) dial(address string) (*grpc.ClientConn, *Error) {
	if p.life.Err() != nil {
		return nil, closed("the client is closed")
	}
	connection, err := grpc.NewClient("passthrough:///"+address, p.options...)
	if err != nil {
		return nil, invalid("the endpoint %q: %v", address, err)
	}
	return connection, nil
}

// acquire returns the next connection that is ready, or else the one that has gone longest without a failure. A frozen
// node completes no handshake, so it gets no calls while another node works.
func (p *pool) acquire() (*link, *Error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	var best *endpoint
	for range p.endpoints {
		p.turn = (p.turn + 1) % len(p.endpoints)
		e := &p.endpoints[p.turn]
		if e.current == nil {
			connection, err := p.dial(e.address)
			if err != nil {
				return nil, err
			}
			e.current = &link{ClientConn: connection, endpoint: e}
		}
		state := e.current.GetState()
		if state == connectivity.Ready && (e.avoidFor == 0 || time.Now().After(e.avoidUntil)) {
			best = e
			break
		}
		if state == connectivity.Idle {
			e.current.Connect()
		}
		if best == nil || e.failedAt().Before(best.failedAt()) {
			best = e
		}
	}
	best.current.calls++
	return best.current, nil
}

func (e *endpoint) failedAt() time.Time { return e.avoidUntil.Add(-e.avoidFor) }

// release ends a call. Of all the calls that fail on one connection, only the first replaces it.
func (p *pool) release(l *link, hasFailed bool) {
	p.mutex.Lock()
	e := l.endpoint
	if e.current == l && hasFailed {
		e.current, e.avoidFor = nil, min(max(2*e.avoidFor, avoidMin), avoidMax)
		e.avoidUntil = time.Now().Add(e.avoidFor)
	} else if e.current == l {
		e.avoidFor, e.avoidUntil = 0, time.Time{}
	}
	l.calls--
	isUnused := l.calls == 0 && e.current != l
	p.mutex.Unlock()
	if isUnused {
		// Closing waits for the peer, which may be frozen.
		go l.Close()
	}
}

func (p *pool) close() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.end()
	for i := range p.endpoints {
		e := &p.endpoints[i]
		if e.current != nil && e.current.calls == 0 {
			_ = e.current.Close() // It fails only if it is closed already.
		}
		e.current = nil
	}
}
