// Each system's usual lock, through a Go client of its native protocol.

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/samuel/go-zookeeper/zk"
	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const sessionTTL = 30 * time.Second

var systems = map[string]func(address, name string) (mutex, error){
	"carousel":  connectCarousel,
	"etcd":      connectEtcd,
	"zookeeper": connectZooKeeper,
}

type carouselMutex struct {
	connection redis.Conn
	name       string
	session    string
	request    int64
	pinged     time.Time
}

func connectCarousel(address, name string) (mutex, error) {
	connection, err := redis.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	session, err := redis.String(connection.Do("CO.OPEN", name, sessionTTL.Milliseconds()))
	if err != nil {
		connection.Close()
		if words := strings.Fields(err.Error()); words[0] == "MOVED" {
			return connectCarousel(words[2], name)
		}
		return nil, err
	}
	return &carouselMutex{connection: connection, name: name, session: session, pinged: time.Now()}, nil
}

func (m *carouselMutex) Lock() error {
	// No wait lasts anywhere near the ttl here, so heartbeats can share the connection.
	if time.Since(m.pinged) > sessionTTL/3 {
		m.pinged = time.Now()
		if _, err := m.connection.Do("CO.PING", m.name, m.session, "ACK", m.request); err != nil {
			return err
		}
	}
	m.request++
	token, err := redis.Int64(m.connection.Do("CO.LOCK", m.name, m.session, m.request, "BLOCK", 0))
	if err == nil && token == 0 {
		return errors.New("the wait ended without a grant")
	}
	return err
}

func (m *carouselMutex) Unlock() error {
	removed, err := redis.Int(m.connection.Do("CO.UNLOCK", m.name, m.session, m.request))
	if err == nil && removed != 1 {
		return fmt.Errorf("CO.UNLOCK answered %d", removed)
	}
	return err
}

type etcdMutex struct{ *concurrency.Mutex }

func connectEtcd(address, name string) (mutex, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, DialTimeout: 10 * time.Second})
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(sessionTTL.Seconds())))
	if err != nil {
		return nil, err
	}
	return etcdMutex{concurrency.NewMutex(session, "/"+name)}, nil
}

func (m etcdMutex) Lock() error   { return m.Mutex.Lock(context.Background()) }
func (m etcdMutex) Unlock() error { return m.Mutex.Unlock(context.Background()) }

func connectZooKeeper(address, name string) (mutex, error) {
	connection, _, err := zk.Connect([]string{address}, sessionTTL, zk.WithLogInfo(false))
	if err != nil {
		return nil, err
	}
	return zk.NewLock(connection, "/"+name, zk.WorldACL(zk.PermAll)), nil
}
