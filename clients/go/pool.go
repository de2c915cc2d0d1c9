package cribwork

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// After a failure, an endpoint gets calls only if no other is ready. The time doubles until a call succeeds there.
const (
	avoidMin = time.Second
	avoidMax = 16 * time.Second
)

// pool keeps one connection to each endpoint, and replaces it after a failure. Behind a load balancer, only a new
// connection can reach another node.
type pool struct {
	dialer dialer
	// life ends when the client is closed.
	life context.Context
	end  context.CancelFunc

	mutex     sync.Mutex
	endpoints []endpoint
	turn      int
	// waitTurn is the turn of the polls, and pollsMax how many of them share a connection.
	waitTurn, pollsMax int
}

type endpoint struct {
	address  string
	current  *link
	failedAt time.Time
	avoidFor time.Duration
	// timeouts counts the connections in a row that were not made in time.
	timeouts int
	waits    waitEndpoint
}

func (e *endpoint) isAvoided(now time.Time) bool { return now.Sub(e.failedAt) < e.avoidFor }
func (e *endpoint) isDoubted() bool              { return e.current != nil && e.current.isDoubted }

// precedes says which of two endpoints gets a call if none is ready.
func (e *endpoint) precedes(other *endpoint) bool {
	if e.isDoubted() != other.isDoubted() {
		return other.isDoubted()
	}
	return e.failedAt.Before(other.failedAt)
}

func newPool(config Config) *pool {
	p := &pool{dialer: newDialer(config), turn: rand.N(len(config.Endpoints)), pollsMax: pollsPerLinkMax}
	p.waitTurn = p.turn
	p.life, p.end = context.WithCancel(context.Background())
	for _, address := range config.Endpoints {
		p.endpoints = append(p.endpoints, endpoint{address: address})
	}
	return p
}

func (p *pool) checkOpen() *Error {
	if p.life.Err() != nil {
		return closed("the client is closed")
	}
	return nil
}

// acquire returns the link for a call. For a write, it may also return a probe that must succeed first.
func (p *pool) acquire(isWrite bool) (*link, *probe, *Error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if err := p.checkOpen(); err != nil {
		return nil, nil, err
	}
	now := time.Now()
	l, err := p.choose(now)
	if err != nil {
		return nil, nil, err
	}
	l.calls++
	if isWrite && l.needsProbe(now) {
		return l, l.probe(), nil
	}
	return l, nil, nil
}

// choose returns the next link that is ready, or else the one that has gone longest without a failure. A frozen node
// answers no probe, so it gets no calls while another node works.
func (p *pool) choose(now time.Time) (*link, *Error) {
	var best *endpoint
	for range p.endpoints {
		p.turn = (p.turn + 1) % len(p.endpoints)
		e := &p.endpoints[p.turn]
		if e.current != nil && e.current.isStale(now) {
			e.current.end()
		}
		if !e.isAvoided(now) {
			if err := p.connect(e); err != nil {
				return nil, err
			}
			if e.current.isReady() {
				return e.current, nil
			}
		}
		if best == nil || e.precedes(best) {
			best = e
		}
	}
	err := p.connect(best)
	return best.current, err
}

// connect gives an endpoint a link if it has none. It does not wait for the connection.
func (p *pool) connect(e *endpoint) *Error {
	if e.current != nil {
		return nil
	}
	opened, err := p.dialer.dial(e.address)
	if err != nil {
		return err
	}
	e.current = &link{connection: opened, pool: p, endpoint: e, openedAt: time.Now()}
	e.current.probe()
	return nil
}

// release ends a call on a link.
func (p *pool) release(l *link, result outcome) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	l.calls--
	l.closeIfUnused()
	switch {
	case result.isCutShort:
		l.doubt()
	case !result.isFromProbe:
		l.note(result.failure)
	}
}

func (p *pool) close() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.end()
	for i := range p.endpoints {
		if l := p.endpoints[i].current; l != nil {
			l.end()
		}
	}
}
