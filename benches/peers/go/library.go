// The Go libraries that are compared, and their settings.

package main

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

const ttl = 10 * time.Second

// Waits until the lock is free. Returns nil after an error.
type client func(turn context.Context, name string) release

// Returns false after an error.
type release func() bool

func connect(order order) client {
	logging.Disable()
	switch order.Peer.Library {
	case "Redsync":
		return connectRedsync(order)
	case "Rueidislock":
		return connectRueidislock(order)
	case "Redislock":
		return connectRedislock(order)
	}
	panic("unknown library: " + order.Peer.Library)
}

func connectRedsync(order order) client {
	nodeTimeout := time.Duration(order.Peer.Timeout) * time.Microsecond
	var pools []redsyncredis.Pool
	for _, node := range order.Nodes {
		pools = append(pools, goredis.NewPool(redis.NewClient(&redis.Options{
			Addr: node,
			// With fail-fast, a caller sends its next command before the slowest server has replied.
			PoolSize:        2*order.Callers + 8,
			PoolTimeout:     nodeTimeout,
			ReadTimeout:     nodeTimeout,
			MaxRetries:      -1,
			DialerRetries:   1,
			DisableIdentity: true,
			// RESP3 would look for push messages before each command.
			Protocol: 2,
		})))
	}
	locks := redsync.New(pools...)
	options := []redsync.Option{
		redsync.WithExpiry(ttl),
		redsync.WithTries(math.MaxInt),
		redsync.WithFailFast(order.Peer.FailFast),
		redsync.WithTimeoutFactor(nodeTimeout.Seconds() / ttl.Seconds()),
		redsync.WithRetryDelayFunc(func(int) time.Duration {
			return rand.N(time.Duration(order.Peer.MaxBackoff) * time.Microsecond)
		}),
	}
	return func(turn context.Context, name string) release {
		mutex := locks.NewMutex(name, options...)
		if mutex.LockContext(turn) != nil {
			return nil
		}
		return func() bool {
			released, _ := mutex.Unlock()
			return released
		}
	}
}

func connectRueidislock(order order) client {
	locks, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   rueidis.ClientOption{InitAddress: order.Nodes},
		KeyValidity:    ttl,
		KeyMajority:    1,
		NoLoopTracking: true,
	})
	must(err)
	return func(turn context.Context, name string) release {
		// The end of the turn must end a wait, because some waiters are never woken. But it must not end a hold.
		wait, cancel := context.WithCancel(context.Background())
		detach := context.AfterFunc(turn, cancel)
		_, unlock, err := locks.WithContext(wait, name)
		if !detach() || err != nil {
			return nil
		}
		return func() bool {
			unlock()
			return true
		}
	}
}

func connectRedislock(order order) client {
	locks := redislock.New(redis.NewClient(&redis.Options{Addr: order.Nodes[0], Protocol: 2}))
	return func(turn context.Context, name string) release {
		lock, err := locks.Obtain(turn, name, ttl, nil)
		// No backoff, as in the benchmark of rueidislock.
		for errors.Is(err, redislock.ErrNotObtained) && turn.Err() == nil {
			lock, err = locks.Obtain(turn, name, ttl, nil)
		}
		if err != nil {
			return nil
		}
		return func() bool { return lock.Release(context.Background()) == nil }
	}
}
