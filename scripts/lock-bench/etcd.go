package main

import (
	"strings"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// connect opens one client for each of the load's sessions.
//
// A concurrency.Mutex names its entry after the session, so it does not exclude callers that share one. On the hot key, each
// caller therefore has its own session on one of these clients. A local mutex in front of a shared session would limit it
// to about ten locks per second, because the watch of a new waiter takes up to 100 ms to catch up.
func connect(endpoints string, load load) lockFunc {
	clients := make([]*etcd.Client, load.sessions)
	for index := range clients {
		client, err := etcd.New(etcd.Config{Endpoints: strings.Split(endpoints, ",")})
		must(err)
		clients[index] = client
	}
	sessions := make([]*concurrency.Session, load.sessions)
	if load.isHot {
		sessions = make([]*concurrency.Session, load.callers)
	}
	for index := range sessions {
		session, err := concurrency.NewSession(clients[index%len(clients)])
		must(err)
		sessions[index] = session
	}
	return func(caller int, key string) func() {
		session := sessions[caller%len(sessions)]
		mutex := concurrency.NewMutex(session, "/locks/"+key)
		must(mutex.Lock(session.Client().Ctx()))
		return func() { must(mutex.Unlock(session.Client().Ctx())) }
	}
}
