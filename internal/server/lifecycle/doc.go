// Package lifecycle implements a broker's membership in the cluster: registration, heartbeats, controlled shutdown,
// metadata fetching, and its other requests to the controller, including forwarded ones. Start with [Broker.Start] and
// [Broker.Ready]. Requests to other brokers are in package interbroker, except the pings that detect a hung neighbor.
//
// A broker acts only on committed metadata that it has fetched, even if the controller runs in the same process. It
// keeps the image only in memory and reloads it from the latest snapshot at startup (KIP-630). No image is published
// until it includes this incarnation's registration.
//
// The observer, the lifecycle and each request queue have their own goroutine. Images are published in log order on the
// observer's. Mutexes are never nested or held during a request.
package lifecycle
