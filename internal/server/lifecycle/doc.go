// Package broker implements a broker's side of the cluster protocols: registration, heartbeats, controlled shutdown,
// metadata fetching, request forwarding, and the clients for replica fetching and transactions. Start with
// [Broker.Start] and [Broker.Ready].
//
// A broker acts only on committed metadata that it has fetched, even if the controller runs in the same process. It
// keeps the image only in memory and reloads it from the latest snapshot at startup (KIP-630). No image is published
// until it includes this incarnation's registration.
//
// The observer, the lifecycle and each request queue have their own goroutine. Images are published in log order on the
// observer's. Mutexes are never nested or held during a request; a dialing semaphore is acquired before its owner's
// mutex.
package broker
