package cribwork

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
)

const (
	responseBytesMax = 64 << 20
	// Fixed windows spare the pings by which gRPC measures a link. A feed reads ahead by one stream window.
	streamWindowBytes     = 4 << 20
	connectionWindowBytes = 16 << 20
	// gRPC tries the addresses of a name in this order, a quarter of a second apart, and keeps the first that responds.
	randomOrder = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// dialer has the settings with which a client connects.
type dialer struct {
	options []grpc.DialOption
	noProxy bool
}

// connection is a gRPC channel that no other shares, so that a load balancer chooses a node for it.
type connection struct {
	*grpc.ClientConn
	address string
	// proxy is the host of the web proxy through which it goes, if any.
	proxy string
}

func newDialer(config Config) dialer {
	transport := insecure.NewCredentials()
	if config.TLS != nil {
		transport = credentials.NewTLS(config.TLS)
	}
	return dialer{noProxy: config.NoProxy, options: []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(responseBytesMax)),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(connectionWindowBytes),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: grpcbackoff.DefaultConfig, MinConnectTimeout: probeTimeoutMax}),
		grpc.WithDefaultServiceConfig(randomOrder),
		// A configuration from DNS could have gRPC repeat calls.
		grpc.WithDisableServiceConfig(),
		grpc.WithStatsHandler(sendWatcher{}),
	}}
}

// dial does not wait for the connection.
func (d dialer) dial(address string) (*connection, *Error) {
	c := &connection{address: address}
	if !d.noProxy {
		c.proxy = webProxy(address)
	}
	options := d.options
	if c.proxy == "" {
		options = append(slices.Clip(options), grpc.WithNoProxy())
	}
	target := url.URL{Scheme: "dns", Path: "/" + address}
	var err error
	if c.ClientConn, err = grpc.NewClient(target.String(), options...); err != nil {
		return nil, invalid("the endpoint %q: %v", address, err)
	}
	return c, nil
}

// webProxy returns the host of the proxy that the environment names for HOST:PORT, or "".
func webProxy(address string) string {
	host, _, _ := net.SplitHostPort(address) // Open has checked the form.
	if isLocal(host) {
		return ""
	}
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
	if err != nil || proxy == nil {
		return ""
	}
	return proxy.Host
}

func isLocal(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Unmap().IsLoopback() || ip.Unmap().IsUnspecified()
	}
	return host == "" || strings.HasSuffix("."+strings.ToLower(strings.TrimSuffix(host, ".")), ".localhost")
}

// failure converts the error of a call on this connection.
func (c *connection) failure(err error, trailer metadata.MD) *Error {
	if failure := fromNode(err, trailer); failure != nil {
		return failure
	}
	return c.onTheWay(fromStatus(err))
}

// silence is the failure of a call that has waited for this connection.
func (c *connection) silence() *Error {
	return c.onTheWay(&Error{Message: "there was no response in time", status: codes.DeadlineExceeded})
}

// onTheWay names the endpoint and the web proxy in a failure that no node has reported.
func (c *connection) onTheWay(e *Error) *Error {
	if c.proxy == "" {
		e.Message = c.address + ": " + e.Message
		return e
	}
	e.Message = c.address + ", through the web proxy " + c.proxy + ", which HTTPS_PROXY names: " + e.Message
	e.Hint = "to connect directly, set NoProxy in the Config, or add the host to the variable NO_PROXY"
	return e
}

// sendWatcher learns whether gRPC has sent a call. gRPC starts a call again if the peer has refused it unread, as a
// node does that is stopping. Only the last start can therefore have arrived.
type sendWatcher struct{}

type sentKey struct{}

// watchSend returns the context for a call, and what says afterwards whether the call may have arrived.
func watchSend(ctx context.Context) (context.Context, *atomic.Bool) {
	wasSent := new(atomic.Bool)
	return context.WithValue(ctx, sentKey{}, wasSent), wasSent
}

func (sendWatcher) HandleRPC(ctx context.Context, event stats.RPCStats) {
	_, begins := event.(*stats.Begin)
	_, sends := event.(*stats.OutHeader)
	if !begins && !sends {
		return
	}
	if wasSent, ok := ctx.Value(sentKey{}).(*atomic.Bool); ok {
		wasSent.Store(sends)
	}
}

func (sendWatcher) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (sendWatcher) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (sendWatcher) HandleConn(context.Context, stats.ConnStats)                       {}
