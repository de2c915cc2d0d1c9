// Single requests over all keys.

package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pageKeys is the page size of kubectl's lists.
const pageKeys = 500

// A bulkRequest returns the number of keys that it has covered.
type bulkRequest func() (int, error)

// A preparation does what is not timed.
type preparation func(ctx context.Context, c *cluster, client *clientv3.Client) (bulkRequest, error)

// bulk times one request, and checks that it covers all keys. Each key counts as an operation.
func bulk(prepare preparation) func(*cluster) (report, error) {
	return func(c *cluster) (report, error) {
		clients, err := c.clients()
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
		defer cancel()
		request, err := prepare(ctx, c, clients[0])
		if err != nil {
			return nil, err
		}
		started := time.Now()
		covered, err := request()
		elapsed := time.Since(started)
		if err == nil && covered != *keys {
			err = fmt.Errorf("the request covered %d of %d keys", covered, *keys)
		}
		return newReport(covered, 0, elapsed, []time.Duration{elapsed}), err
	}
}

func count(ctx context.Context, _ *cluster, client *clientv3.Client) (bulkRequest, error) {
	return func() (int, error) {
		response, err := client.Get(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return 0, err
		}
		return int(response.Count), nil
	}, nil
}

// list reads all pairs at one revision, in pages of `limit` keys unless that is 0.
func list(limit int64) preparation {
	return func(ctx context.Context, _ *cluster, client *clientv3.Client) (bulkRequest, error) {
		return func() (listed int, err error) {
			options := []clientv3.OpOption{clientv3.WithRange(key(*keys)), clientv3.WithLimit(limit)}
			for from := *prefix; ; from = key(listed-1) + "\x00" {
				page, err := client.Get(ctx, from, options...)
				if err != nil {
					return 0, err
				}
				if listed == 0 {
					options = append(options, clientv3.WithRev(page.Header.Revision))
				}
				if listed += len(page.Kvs); !page.More {
					return listed, nil
				}
			}
		}, nil
	}
}

// deleteAll writes the keys, and then deletes their prefix.
func deleteAll(options ...clientv3.OpOption) preparation {
	return func(ctx context.Context, c *cluster, client *clientv3.Client) (bulkRequest, error) {
		_, err := fill(c)
		return func() (int, error) {
			response, err := client.Delete(ctx, *prefix, append(options, clientv3.WithPrefix())...)
			if err != nil {
				return 0, err
			}
			return int(response.Deleted), nil
		}, err
	}
}

// deleteWatched lasts until a watcher has all events, with their previous values.
func deleteWatched(ctx context.Context, c *cluster, client *clientv3.Client) (bulkRequest, error) {
	request, err := deleteAll()(ctx, c, client)
	if err != nil {
		return nil, err
	}
	responses := client.Watch(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	created := <-responses
	return func() (int, error) {
		if _, err := request(); err != nil {
			return 0, err
		}
		response := <-responses
		return len(response.Events), response.Err()
	}, created.Err()
}

// revoke writes the keys with one lease, and lasts until a read finds none of them.
func revoke(ctx context.Context, c *cluster, client *clientv3.Client) (bulkRequest, error) {
	lease, err := client.Grant(ctx, int64(time.Hour.Seconds()))
	if err != nil {
		return nil, err
	}
	_, err = fillWith(c, clientv3.WithLease(lease.ID))
	return func() (int, error) {
		if _, err := client.Revoke(ctx, lease.ID); err != nil {
			return 0, err
		}
		left, err := client.Get(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return 0, err
		}
		return *keys - int(left.Count), nil
	}, err
}
