package registry_test

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

const registryOn = "schema.registry.listen=n{id}:8081"

// cluster is three nodes in virtual time, each of which serves the registry.
type cluster struct{ *virtual.Trio }

func withCluster(t *testing.T, settings []string, test func(c cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(cluster{virtual.NewTrio(t, append(settings, registryOn)...)}) })
}

func (c cluster) httpClient() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: c.Network.Attach(0).Dial, DisableKeepAlives: true}, Timeout: time.Minute}
}

// send sends a request such as "GET /subjects" to a node. The status is 0 if there is no response.
func (c cluster) send(node int, request, body string) (status int, response string) {
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequest(method, fmt.Sprintf("http://n%d:8081%s", node, path), strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	resp, err := c.httpClient().Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

// expect sends a request, and wants the status and the response, separated by a space, to contain a text.
func (c cluster) expect(node int, request, body, want string) {
	c.T.Helper()
	status, response := c.send(node, request, body)
	if got := fmt.Sprint(status, " ", response); !strings.Contains(got, want) {
		c.T.Errorf("%s %s on node %d: got %s, want %s", request, body, node, got, want)
	}
}

func bodyOf(schema string, more ...string) string {
	text, _ := json.Marshal(schema)
	return `{` + strings.Join(append(more, `"schema":`+string(text)), ",") + `}`
}

// withDoc returns one of any number of different schemas that are compatible with each other.
func withDoc(doc any) string {
	return fmt.Sprintf(`{"type":"record","name":"A","doc":"%v","fields":[]}`, doc)
}

// tryRegister returns the ID, or 0.
func (c cluster) tryRegister(node int, subject, schema string) int {
	var registered struct{ ID int }
	_, response := c.send(node, "POST /subjects/"+subject+"/versions", bodyOf(schema))
	json.Unmarshal([]byte(response), &registered)
	return registered.ID
}

func (c cluster) register(subject, schema string) (id int) {
	c.T.Helper()
	if id = c.tryRegister(c.IDs[0], subject, schema); id == 0 {
		c.expect(c.IDs[0], "POST /subjects/"+subject+"/versions", bodyOf(schema), "200 on the first attempt")
		c.T.FailNow()
	}
	return id
}

func (c cluster) leader() int {
	partition, _ := c.Node(c.IDs[0]).Image().Partition(kafka.SchemasTopic, 0)
	return int(partition.Leader)
}

// Each step goes to another node than the step before, so it also shows that a change is visible everywhere at once.
func TestTheAPIBehavesAsClientsExpect(t *testing.T) {
	const order = `{"type":"record","name":"Order","fields":[{"name":"item","type":"string"}]}`
	const withPrice = `{"type":"record","name":"Order","fields":[{"name":"item","type":"string"},{"name":"price","type":"int"}]}`
	const proto = `"schemaType":"PROTOBUF"`
	const importing = `syntax = "proto3"; import "shop/money.proto"; message Bill { Money total = 1; }`
	const refersToMoney = `"references":[{"name":"shop/money.proto","subject":"shop/money.proto","version":-1}]`
	withCluster(t, nil, func(c cluster) {
		c.expect(1, "GET /subjects", "", "200 []")
		if _, exists := c.Node(1).Image().Topic(kafka.SchemasTopic); exists {
			t.Error("the topic exists, want it to be created only by the first change")
		}
		for i, step := range [][3]string{
			{"GET /associations/resources/-/orders", "", "200 []"},
			{"GET /exporters", "", "404 "},
			{"POST /compatibility/subjects/orders-value/versions/latest", bodyOf(order), `{"is_compatible":true}`},
			{"POST /compatibility/subjects/orders-value/versions/1", bodyOf(order), "40402"},
			{"POST /subjects/orders-value", bodyOf(order), "40401"},
			{"POST /subjects/orders-value/versions", bodyOf("{"), "42201"},
			{"POST /subjects/orders-value/versions", "{", "400 "},
			{"POST /subjects/orders-value/versions", bodyOf(order, `"ruleSet":{"domainRules":[]}`), "42201"},
			{"POST /subjects/orders-value/versions?normalize=False", bodyOf(order), `{"id":1,"version":1,`},
			{"GET /schemas/ids/1", "", `200 {"schema":"{\"type\":\"record\",`},
			{"GET /schemas/ids/1/schema", "", "200 " + order},
			{"GET /schemas/ids/2", "", "40403"},
			{"POST /subjects/orders-value/versions", bodyOf(" " + order), `{"id":1,"version":1,`},
			{"POST /subjects/copies-value/versions", bodyOf(order), `{"id":1,"version":1,`},
			{"GET /schemas/ids/1/subjects", "", `["copies-value","orders-value"]`},
			{"POST /subjects/orders-value/versions", bodyOf(withPrice), `409 {"error_code":409,`},
			{"POST /compatibility/subjects/orders-value/versions?verbose=true", bodyOf(withPrice), "Order.price"},
			{"GET /config/orders-value", "", "40408"},
			{"GET /config/orders-value?defaultToGlobal=true", "", `{"compatibilityLevel":"BACKWARD"}`},
			{"PUT /config/orders-value", `{"compatibility":"SIDEWAYS"}`, "42203"},
			{"PUT /config/orders-value", `{"compatibility":"FORWARD"}`, `{"compatibility":"FORWARD"}`},
			{"POST /subjects/orders-value/versions", bodyOf(withPrice), `{"id":2,"version":2,`},
			{"GET /subjects/orders-value/versions/latest", "", `{"subject":"orders-value","version":2,"id":2,`},
			{"GET /subjects/orders-value/versions/0", "", "42202"},
			{"GET /subjects/orders-value/versions/3", "", "40402"},

			{"DELETE /subjects/orders-value/versions/2?permanent=true", "", "40407"},
			{"DELETE /subjects/orders-value/versions/2", "", "200 2"},
			{"DELETE /subjects/orders-value/versions/2", "", "40406"},
			{"GET /subjects/orders-value/versions", "", "200 [1]"},
			{"GET /schemas/ids/2", "", "price"},
			{"POST /subjects/orders-value/versions", bodyOf(withPrice), `{"id":2,"version":3,`},
			{"DELETE /subjects/orders-value?permanent=true", "", "40405"},
			{"DELETE /subjects/orders-value", "", "200 [1,3]"},
			{"GET /subjects", "", `200 ["copies-value"]`},
			{"GET /subjects?deleted=true&offset=1", "", `200 ["orders-value"]`},
			{"DELETE /subjects/orders-value?permanent=true", "", "200 [1,2,3]"},
			{"GET /schemas/ids/2/versions", "", "40403"},

			{"POST /subjects/bills-value/versions", bodyOf(importing, proto, refersToMoney), "42201"},
			{"POST /subjects/shop%2Fmoney.proto/versions", bodyOf(`syntax = "proto3"; message Money {}`, proto), `{"id":3,`},
			{"POST /subjects/bills-value/versions", bodyOf(importing, proto, refersToMoney), `{"id":4,`},
			{"GET /schemas/ids/4", "", `"subject":"shop/money.proto","version":1}`},
			{"GET /schemas/ids/4?format=serialized", "", `"schema":"CgZzY2hlbWE`},
			{"GET /subjects/shop%2Fmoney.proto/versions/1/referencedby", "", "200 [4]"},
			{"DELETE /subjects/shop%2Fmoney.proto", "", "42206"},

			{"POST /subjects/old-value/versions", bodyOf(`"int"`, `"id":70`), "42205"},
			{"PUT /mode", `{"mode":"IMPORT"}`, "42205"},
			{"PUT /mode/old-value", `{"mode":"IMPORT"}`, "200 "},
			{"POST /subjects/old-value/versions", bodyOf(`"int"`, `"id":1`), "the ID 1 already belongs to another schema"},
			{"POST /subjects/old-value/versions", bodyOf(`{ "type": "int" }`, `"id":70,"version":5`), `{"id":70,"version":5,`},
			{"POST /subjects/old-value", bodyOf(`"int"`), `"schema":"{ \"type\": \"int\" }"`},
			{"POST /subjects/old-value/versions", bodyOf(`{"a":1,"b":2}`, `"id":71,"schemaType":"JSON"`), `{"id":71,`},
			{"POST /subjects/old-value", bodyOf(`{"b":2,"a":1}`, `"schemaType":"JSON"`), `"id":71,`},
			{"PUT /mode", `{"mode":"READONLY"}`, "200 "},
			{"POST /subjects/new-value/versions", bodyOf(`"long"`), "42205"},
			{"POST /subjects/copies-value/versions", bodyOf(order), `{"id":1,`},
			{"DELETE /mode", "", "200 "},
			{"POST /subjects/new-value/versions", bodyOf(`"long"`), `{"id":10000`},
		} {
			c.expect(1+i%3, step[0], step[1], step[2])
		}
	})
}

func TestFranzGoWorksUnchanged(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		client, err := sr.NewClient(sr.URLs("http://n2:8081"), sr.HTTPClient(c.httpClient()))
		c.Must(err)
		ctx := c.T.Context()
		for format, texts := range map[sr.SchemaType][3]string{
			sr.TypeAvro:     {"Money", `{"type":"fixed","name":"Money","size":8}`, `{"type":"array","items":"Money"}`},
			sr.TypeJSON:     {"money.json", `{"type":"number"}`, `{"items":{"$ref":"money.json"}}`},
			sr.TypeProtobuf: {"m.proto", `syntax="proto3"; message Money {}`, `syntax="proto3"; import "m.proto"; message A { Money m = 1; }`},
		} {
			referenced, err := client.CreateSchema(ctx, texts[0], sr.Schema{Type: format, Schema: texts[1]})
			c.Must(err)
			schema := sr.Schema{Type: format, Schema: texts[2], References: []sr.SchemaReference{{Name: texts[0], Subject: texts[0], Version: 1}}}
			created, err := client.CreateSchema(ctx, format.String()+"-value", schema)
			c.Must(err)
			found, err := client.LookupSchema(ctx, created.Subject, schema)
			c.Must(err)
			byGUID, err := client.SchemaByGUID(ctx, found.GUID)
			c.Must(err)
			referrers, err := client.SchemaReferences(ctx, referenced.Subject, 1)
			c.Must(err)
			if found.ID != created.ID || byGUID.Type != format || len(referrers) != 1 {
				t.Errorf("%v: got %+v, %+v and %+v, want the schema %d in each", format, found, byGUID, referrers, created.ID)
			}
		}
	})
}

func TestAnIDMeansOneSchemaWhileAllNodesRegisterAndLeadersAreKilled(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		c.register("first-value", withDoc("first"))
		var mu sync.Mutex
		schemas := map[int]string{}
		var writers sync.WaitGroup
		for writer := range 6 {
			writers.Go(func() {
				for i := range 25 {
					schema := withDoc(fmt.Sprint(writer, "-", i))
					id := c.tryRegister(1+writer%3, "shared-value", schema)
					mu.Lock()
					if other, isTaken := schemas[id]; isTaken && id != 0 {
						t.Errorf("the ID %d was given to %s and to %s, want it to mean one schema", id, other, schema)
					}
					schemas[id] = schema
					mu.Unlock()
					<-time.After(time.Second)
				}
			})
		}
		for range 2 {
			<-time.After(3 * time.Second)
			c.Kill(c.leader())
			<-time.After(5 * time.Second)
			c.Heal()
		}
		writers.Wait()
		delete(schemas, 0)
		if len(schemas) < 75 {
			t.Errorf("%d of 150 registrations succeeded, want at least half", len(schemas))
		}
		for id, schema := range schemas {
			c.expect(1+id%3, "POST /subjects/shared-value", bodyOf(schema), fmt.Sprintf(`"id":%d,`, id))
		}
	})
}

func TestANodeThatIsCutOffServesKnownSchemasAndDecidesNothing(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		known := c.register("orders-value", withDoc("known"))
		cutOff := c.leader()
		other := 1 + cutOff%3
		c.expect(cutOff, "GET /subjects", "", "orders-value")
		var heals []func()
		for _, id := range c.IDs {
			if id != cutOff {
				heals = append(heals, c.Network.Block(cutOff, id), c.Network.Block(id, cutOff))
			}
		}
		c.expect(cutOff, "POST /subjects/orders-value/versions", bodyOf(withDoc("lost")), "503 ")
		later := c.tryRegister(other, "orders-value", withDoc("later"))
		c.expect(cutOff, fmt.Sprint("GET /schemas/ids/", later), "", "503 ")
		c.expect(cutOff, fmt.Sprint("GET /schemas/ids/", known), "", "known")
		c.expect(cutOff, "POST /subjects/orders-value/versions", bodyOf(withDoc("known")), fmt.Sprintf(`{"id":%d,`, known))
		for _, heal := range heals {
			heal()
		}
		c.Heal()
		c.expect(cutOff, fmt.Sprint("GET /schemas/ids/", later), "", "later")
	})
}

// issued fails the test if an ID is issued a second time.
type issued map[int]bool

func (ids issued) registerNew(c cluster, count int) {
	c.T.Helper()
	for range count {
		id := c.register("orders-value", withDoc(len(ids)))
		if ids[id] {
			c.T.Fatalf("the ID %d was issued again, want one that is not among %v", id, ids)
		}
		ids[id] = true
	}
}

var withBackup = []string{"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=300000"}

func TestNoIDIsIssuedAgainAfterRestoresOfOnePoint(t *testing.T) {
	for name, before := range map[string]int{"with the topic": 2, "from before the topic": 0} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, withBackup, func(c cluster) {
				ctx, ids := c.T.Context(), issued{}
				c.CreateTopic("orders", 1)
				ids.registerNew(c, before)
				_, err := backup.CreateRestorePoint(ctx, c.Client, "point", nil)
				c.Must(err)
				for range 2 {
					ids.registerNew(c, 3)
					c.LoseAllDisks()
					c.expect(2, "POST /subjects/orders-value/versions", bodyOf(withDoc("early")), "waiting to be restored")
					bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
					planned, err := restore.Plan(ctx, c.Client, bucket, restore.Options{Point: "point", Progress: func(string, int, int) {}})
					c.Must(err)
					c.Must(planned.Run(ctx))
					if before > 0 {
						c.expect(3, "GET /subjects/orders-value/versions", "", "200 [1,2]")
					}
				}
				ids.registerNew(c, 3)
			})
		})
	}
}

func TestNoIDIsIssuedAgainFromACopyOfTheTopic(t *testing.T) {
	withCluster(t, nil, func(original cluster) {
		ctx, ids, other := original.T.Context(), issued{}, cluster{original.SecondCluster(registryOn)}
		ids.registerNew(original, 2)
		_, err := other.Admin.CreateTopic(ctx, 1, 3, map[string]*string{"cleanup.policy": new("compact")}, kafka.SchemasTopic)
		other.Must(err)
		reader := original.NewClient(kgo.ConsumeTopics(kafka.SchemasTopic))
		for copied := 0; copied < 4; {
			for _, r := range reader.PollFetches(ctx).Records() {
				other.Must(other.Client.ProduceSync(ctx, &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value}).FirstErr())
				copied++
			}
		}
		ids.registerNew(original, 3)
		other.expect(11, "GET /subjects/orders-value/versions", "", "200 [1,2]")
		ids.registerNew(other, 1)
		if first, second := other.register("a", `"int"`), other.register("b", `"long"`); second != first+1 {
			t.Errorf("got the IDs %d and %d, want the IDs to jump only once", first, second)
		}
	})
}

func TestNoIDIsIssuedAgainAfterTheTopicIsRestoredAlone(t *testing.T) {
	withCluster(t, withBackup, func(c cluster) {
		ctx, ids := c.T.Context(), issued{}
		ids.registerNew(c, 2)
		_, err := backup.CreateRestorePoint(ctx, c.Client, "point", nil)
		c.Must(err)
		// A restore to a new name leaves no gap, even if that name is the old one.
		for _, newName := range []string{"", kafka.SchemasTopic} {
			ids.registerNew(c, 3)
			bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
			_, err = c.Admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: "deletion.protection.enable"}}, kafka.SchemasTopic)
			c.Must(err)
			planned, err := restore.Plan(ctx, c.Client, bucket, restore.Options{
				Point: "point", Topics: []string{kafka.SchemasTopic}, As: newName, Replace: true, Progress: func(string, int, int) {},
			})
			c.Must(err)
			c.Must(planned.Run(ctx))
			c.expect(3, "GET /subjects/orders-value/versions", "", "200 [1,2]")
		}
		ids.registerNew(c, 3)
	})
}

func TestAStandbyOnlyReadsAndIssuesNoIDAgainAfterAForcedPromotion(t *testing.T) {
	for name, before := range map[string]int{"with the topic": 2, "from before the topic": 0} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, nil, func(primary cluster) {
				ctx, ids, standby := primary.T.Context(), issued{}, cluster{primary.SecondCluster(registryOn)}
				primary.CreateTopic("orders", 1)
				link := mirror.MirrorSpec{Name: "east", MirrorSettings: extension.MirrorSettings{Bootstrap: primary.Bootstrap()}}
				_, err := mirror.Create(ctx, standby.Client, link)
				standby.Must(err)
				standby.expect(11, "POST /subjects/orders-value/versions", bodyOf(withDoc("here")), "change schemas in the source")
				ids.registerNew(primary, before)
				<-time.After(time.Minute)
				if before > 0 {
					standby.expect(12, "POST /subjects/orders-value/versions", bodyOf(withDoc(1)), `{"id":2,`)
					standby.expect(12, "POST /subjects/orders-value/versions", bodyOf(withDoc("here")), "is a mirror here")
				}
				for _, from := range primary.IDs {
					for _, to := range standby.IDs {
						primary.Network.Block(from, to)
					}
				}
				ids.registerNew(primary, 3)
				_, err = mirror.ForcePromotion(ctx, standby.Client, "east", mirror.ForceOptions{})
				standby.Must(err)
				ids.registerNew(standby, 3)
			})
		})
	}
}

func TestChangesAreRejectedWhileAnotherRegistryRuns(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		c.register("orders-value", withDoc(1))
		other := c.NewClient(kgo.ConsumerGroup("schema-registry"), kgo.ConsumeTopics(kafka.SchemasTopic))
		other.PollRecords(c.T.Context(), 1)
		for _, node := range c.IDs {
			c.expect(node, "POST /subjects/orders-value/versions", bodyOf(withDoc(2)), "another schema registry uses the topic")
		}
		other.Close()
		c.register("orders-value", withDoc(2))
	})
}

func TestTheTopicOfAnotherRegistryIsTakenOverWithItsIDs(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		ctx := c.T.Context()
		_, err := c.Admin.CreateTopic(ctx, 1, 3, map[string]*string{"cleanup.policy": new("compact")}, kafka.SchemasTopic)
		c.Must(err)
		write := func(key, value string) {
			r := &kgo.Record{Topic: kafka.SchemasTopic, Key: []byte(key)}
			if value != "" {
				r.Value = []byte(value)
			}
			c.Must(c.Client.ProduceSync(ctx, r).FirstErr())
		}
		version := func(subject string, id int, schema string) {
			write(fmt.Sprintf(`{"keytype":"SCHEMA","subject":%q,"version":1,"magic":1}`, subject),
				bodyOf(schema, fmt.Sprintf(`"subject":%q,"version":1,"id":%d,"md5":"kept"`, subject, id)))
		}
		const flawed = `{"fields":[{"default":null,"name":"a","type":"string"}],"name":"A","type":"record"}`
		version("orders-value", 7, flawed)
		version(":.other:orders-value", 7, `"int"`)
		version("gone-value", 9, `"long"`)
		write(`{"keytype":"DELETE_SUBJECT","subject":"gone-value","magic":0}`, `{"subject":"gone-value","version":1}`)
		write(`{"keytype":"CONFIG","subject":null,"magic":0}`, `{"compatibilityLevel":"NONE"}`)
		write(`{"keytype":"NOOP","magic":0}`, "")
		write(`not JSON`, "at all")

		c.expect(1, "GET /subjects", "", `200 ["orders-value"]`)
		c.expect(2, "GET /config", "", "NONE")
		c.expect(3, "GET /schemas/ids/7/schema", "", flawed)
		c.expect(1, "POST /subjects/orders-value/versions", bodyOf(`{"type":"record","name":"A","fields":[{"name":"a","type":"string","default":null}]}`), `{"id":7,`)
		c.expect(2, "POST /subjects/new-value/versions", bodyOf(flawed), "is not of the type string")
		c.expect(3, "DELETE /subjects/gone-value?permanent=true", "", "200 [1]")
		c.expect(1, "DELETE /subjects/orders-value/versions/1", "", "200 1")
		reader := c.NewClient(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{kafka.SchemasTopic: {0: kgo.NewOffset().At(7)}}))
		var written string
		for !strings.Contains(written, `"deleted":true`) {
			reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) { written += fmt.Sprintf("%s %s\n", r.Key, r.Value) })
		}
		// After compaction, only the first of these records remembers the ID 9.
		harness.Contains(t, written, `{"highestId":9}`, `{"keytype":"SCHEMA","subject":"gone-value","version":1,"magic":1} `+"\n", `"md5":"kept"`)
		if id := c.register("new-value", `"string"`); id != 10 {
			t.Errorf("got the ID %d, want 10", id)
		}
	})
}

func TestAnImportKeepsIDsVersionsLevelsAndDeletions(t *testing.T) {
	withCluster(t, nil, func(source cluster) {
		ctx, target := source.T.Context(), cluster{source.SecondCluster(registryOn)}
		source.register("z-money", `{"type":"fixed","name":"Money","size":8}`)
		source.register("orders-value", withDoc(1))
		source.register("orders-value", withDoc(2))
		source.expect(1, "POST /subjects/a-value/versions", bodyOf(`["Money"]`, `"references":[{"name":"Money","subject":"z-money","version":1}]`), "200 ")
		source.expect(1, "DELETE /subjects/orders-value/versions/1", "", "200 ")
		source.expect(1, "PUT /config/orders-value", `{"compatibility":"FULL"}`, "200 ")
		quiet := func(string, ...any) {}
		copyAll := func() error {
			contents, err := registry.NewClient(source.Client).ReadAll(ctx, quiet)
			source.Must(err)
			return registry.NewClient(target.Client).Import(ctx, contents, quiet)
		}
		target.Must(errors.Join(copyAll(), copyAll()))
		for _, request := range []string{"GET /schemas?deleted=true", "GET /config/orders-value", "GET /mode"} {
			_, want := source.send(1, request, "")
			target.expect(11, request, "", "200 "+want)
		}
		later, own := source.register("later-value", `"int"`), target.register("own-value", `"long"`)
		if err := copyAll(); err != nil || own == later {
			t.Errorf("the registries have issued the IDs %d and %d, and a further import gives %v; want different IDs, and no error", later, own, err)
		}
		source.expect(1, "PUT /mode?force=true", `{"mode":"IMPORT"}`, "200 ")
		source.expect(1, "POST /subjects/clash-value/versions", bodyOf(`"float"`, fmt.Sprint(`"id":`, own)), "200 ")
		if err := copyAll(); err == nil || !strings.Contains(err.Error(), "already belongs to another schema") {
			t.Errorf("got %v, want the import to stop at the ID that both registries have", err)
		}
		target.register("own-key", `"string"`)
	})
}

func TestAGUIDCannotBeTakenWithOtherReferences(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		c.register("address", `{"type":"fixed","name":"Address","size":1}`)
		c.register("ddress", `{"type":"fixed","name":"Address","size":2}`)
		refer := func(name, subject string) string {
			return bodyOf(`["Address"]`, fmt.Sprintf(`"references":[{"name":%q,"subject":%q,"version":1}]`, name, subject))
		}
		c.expect(1, "POST /subjects/a-value/versions", refer("Addressa", "ddress"), "200 ")
		c.expect(1, "POST /subjects/b-value/versions", refer("Address", "address"), "another schema has the same GUID")
	})
}

func withID(id int, data string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(id)), data...)
}

func TestATopicCanRejectRecordsWithoutOneOfItsSchemas(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		ctx := c.T.Context()
		c.CreateTopic("orders", 0, "schema.id.validation=value")
		foreign := c.register("other-value", `"int"`)
		own, err := registry.NewClient(c.Client).Register(ctx, "orders-value", sr.Schema{Schema: `"string"`})
		c.Must(err)
		var guid []byte
		fmt.Sscanf(strings.ReplaceAll(own.GUID, "-", ""), "%x", &guid)
		inHeader := []kgo.RecordHeader{{Key: "__value_schema_id", Value: append([]byte{1}, guid...)}}
		builtIn, err := payload.NewRegistry(payload.RegistryOptions{BuiltIn: registry.Over(c.Client)})
		c.Must(err)
		for name, test := range map[string]struct {
			kgo.Record
			want    error
			decoded string
		}{
			"its own schema":     {kgo.Record{Key: []byte("plain"), Value: withID(own.ID, "\x02a")}, nil, `"a"`},
			"a GUID in a header": {kgo.Record{Value: []byte("\x02b"), Headers: inHeader}, nil, `"b"`},
			"a tombstone":        {kgo.Record{}, nil, ""},
			"another's schema":   {kgo.Record{Value: withID(foreign, "\x02")}, kerr.InvalidRecord, "1"},
			"an unknown ID":      {kgo.Record{Value: withID(99, "")}, kerr.InvalidRecord, ""},
			"no ID":              {kgo.Record{Value: []byte("text")}, kerr.InvalidRecord, ""},
		} {
			for partition := range int32(3) {
				r := &kgo.Record{Topic: "orders", Partition: partition, Key: test.Key, Value: test.Value, Headers: test.Headers}
				if err := c.Client.ProduceSync(ctx, r).FirstErr(); !errors.Is(err, test.want) {
					t.Errorf("a record with %s: got %v, want %v", name, err, test.want)
				}
			}
			decoded, err := (&payload.Decoder{Registry: builtIn}).JSON(ctx, payload.Value, test.Value, payload.Value.SchemaHeaderOf(&test.Record))
			if string(decoded.JSON) != test.decoded || (err != nil && !errors.Is(err, payload.ErrNoSchema)) {
				t.Errorf("a record with %s was decoded as %s with %v, want %s", name, decoded.JSON, err, test.decoded)
			}
		}
	})
}

func TestADeletedTopicIsNotReplacedByAnEmptyOne(t *testing.T) {
	withCluster(t, nil, func(c cluster) {
		ctx := c.T.Context()
		c.register("orders-value", withDoc(1))
		if _, err := c.Admin.DeleteTopic(ctx, kafka.SchemasTopic); !errors.Is(err, kerr.PolicyViolation) {
			t.Errorf("got %v, want the topic to be protected", err)
		}
		_, err := c.Admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: "deletion.protection.enable"}}, kafka.SchemasTopic)
		c.Must(err)
		_, err = c.Admin.DeleteTopic(ctx, kafka.SchemasTopic)
		c.Must(err)
		c.expect(2, "POST /subjects/orders-value/versions", bodyOf(withDoc(2)), "stele topic undelete _schemas")
	})
}
