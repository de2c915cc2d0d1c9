// Package cribwork runs strictly serializable transactions on a Cribwork cluster. Any node coordinates them, so one
// address is enough.
//
//	db, err := cribwork.Open(cribwork.Config{Endpoints: []string{"127.0.0.1:20160"}})
//	...
//	err = db.Run(ctx, func(tx *cribwork.Txn) error {
//		balance, err := tx.GetInt(ctx, payer)
//		if err != nil {
//			return err
//		}
//		if balance < amount {
//			return errOverdrawn
//		}
//		tx.PutInt(payer, balance-amount)
//		tx.Add(payee, amount)
//		return nil
//	})
//
// Calls retry and move to other nodes until their context ends. After any error except [ErrOutcomeUnknown], nothing has
// changed.
//
// A transaction can also write values that expire ([Txn.PutWithTTL]), append to a log ([Txn.Append]), and wait for a
// change ([Txn.Wait]). Package cribworktest starts a node for tests.
package cribwork

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"
)

// DefaultTimeout is the default of [Config.Timeout].
const DefaultTimeout = 30 * time.Second

// Config says how to reach a cluster.
type Config struct {
	// Endpoints has the HOST:PORT of some nodes, or of a TCP load balancer in front of them.
	Endpoints []string
	// Keyspace is the name of a keyspace. It is empty for the keys outside any keyspace.
	Keyspace string
	// TLS is nil for plaintext. See [LoadTLS].
	TLS *tls.Config
	// Timeout limits each call, with its retries, if its context has no deadline. All of [DB.Run] is one call,
	// unless it waits: see [Txn.Wait].
	Timeout time.Duration
	// NoProxy ignores the web proxy that HTTPS_PROXY names. Connections to this machine never use it.
	NoProxy bool
}

// DB is a client of one cluster. It is safe for concurrent use, and a program usually needs only one.
type DB struct {
	pool     *pool
	keyspace string
	timeout  time.Duration
	// hasRead is set once a Read has succeeded, which shows that all nodes know keyspaces.
	hasRead atomic.Bool
}

// Open returns a client. It connects when the first call needs it.
func Open(config Config) (*DB, error) {
	if len(config.Endpoints) == 0 {
		return nil, invalid("there are no endpoints")
	}
	for _, address := range config.Endpoints {
		if _, port, err := net.SplitHostPort(address); err != nil || port == "" {
			return nil, invalid("the endpoint %q is not HOST:PORT", address)
		}
	}
	if config.Timeout < 0 {
		return nil, invalid("the timeout is negative")
	}
	db := &DB{pool: newPool(config), keyspace: config.Keyspace, timeout: cmp.Or(config.Timeout, DefaultTimeout)}
	runtime.AddCleanup(db, (*pool).close, db.pool)
	return db, nil
}

// Close ends all feeds and waits, and closes each connection once its requests have returned. Later calls fail with
// [ErrClosed].
func (db *DB) Close() { db.pool.close() }

// LoadTLS reads ca.crt, user.USER.crt and user.USER.key from a directory, as the command's --certs-dir and --user do.
// The user "anonymous" has no certificate. Each new connection reads the user's files again, so they can be renewed.
func LoadTLS(directory, user string) (*tls.Config, error) {
	// The program may change its working directory before the next connection.
	directory, err := filepath.Abs(directory)
	if err != nil {
		return nil, fmt.Errorf("cribwork: %w", err)
	}
	path := filepath.Join(directory, "ca.crt")
	authorities, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("cribwork: %w", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(authorities) {
		return nil, fmt.Errorf("cribwork: %s holds no certificate", path)
	}
	if user == "anonymous" {
		return config, nil
	}
	stem := filepath.Join(directory, "user."+user)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(stem+".crt", stem+".key")
		return &pair, err
	}
	if _, err := config.GetClientCertificate(nil); err != nil {
		return nil, fmt.Errorf("cribwork: the certificate of user %q: %w", user, err)
	}
	return config, nil
}

// clock returns the limit of a call that starts now.
func (db *DB) clock(ctx context.Context) clock {
	if deadline, ok := ctx.Deadline(); ok {
		return clock{deadline: deadline}
	}
	return clock{deadline: time.Now().Add(db.timeout)}
}
