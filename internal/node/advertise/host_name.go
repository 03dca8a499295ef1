package advertise

import (
	"context"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

// hostName returns the name that a wildcard listener advertises. As in Kafka it is the fully qualified host name if the
// resolver knows one: in Kubernetes, for example, other pods cannot resolve the short name.
var hostName = sync.OnceValue(func() string {
	name, err := os.Hostname()
	if err != nil || name == "" {
		return "localhost"
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	addrs, _ := net.DefaultResolver.LookupHost(ctx, name) // on error, use the short name
	for _, addr := range addrs {
		names, _ := net.DefaultResolver.LookupAddr(ctx, addr)
		for _, full := range names {
			if full = strings.TrimSuffix(full, "."); strings.HasPrefix(full, name+".") {
				return full
			}
		}
	}
	return name
})
