package settings

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A starting broker knows only its static settings, in which a revoked password is still valid.
func TestStartingBrokerAuthenticatesWithItsDynamicSettings(t *testing.T) {
	withCluster(t, withPlain, 1, func(c *cluster) {
		c.Must(c.alter(kmsg.ConfigResourceTypeBroker, "1", secure+"plain.sasl.jaas.config="+plainModule+"user_alice=new;"))
		c.Kill(1)
		accepted := map[string]chan bool{"a": make(chan bool, 1), "new": make(chan bool, 1)}
		for secret, result := range accepted {
			go func() {
				for range 10_000 {
					if conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", secureAddress); err == nil {
						conn.Close()
						break
					}
					time.Sleep(100 * time.Microsecond)
				}
				name, _ := c.principal(password("alice", secret))
				result <- name == "alice"
			}()
		}
		c.Must(c.Start(1))
		if revoked, current := <-accepted["a"], <-accepted["new"]; revoked || !current {
			c.t.Errorf("the revoked password is accepted: %v; the current one: %v", revoked, current)
		}
	})
}
