//go:build interop

package production

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stelelog/stele/test/harness/production"
	"github.com/stelelog/stele/test/harness/reference"
)

// startPostgreSQL runs a server on the operator's computer, where root is its administrator. Only the test's namespace sees its files.
func startPostgreSQL(c *production.Cluster) {
	c.Sh(`mount -t tmpfs tmpfs /run
install -d -o postgres /run/postgresql
programs=$(ls -d /usr/lib/postgresql/*/bin | tail -1)
cd /run/postgresql
setpriv --reuid postgres $programs/initdb --pgdata data --username root --auth-host scram-sha-256 --auth-local trust >/dev/null
setpriv --reuid postgres $programs/pg_ctl start --pgdata data --log log --options '-c wal_level=logical'
createdb shop
createdb reports`)
}

// changeRows inserts, updates and deletes rows until the file enough exists.
const changeRows = `for i in $(seq 1001 100000); do
	[ ! -e enough ] || break
	echo "insert into customers values ($i, 'new', 0); update customers set visits = visits + 1 where id % 50 = $i % 50 and id < 500;
		delete from customers where id = $i - 20 and id % 3 = 0;"
	sleep 0.1
done | psql --quiet shop
touch changed`

const compareTables = `for database in shop reports; do psql $database -Atc 'select id, name, visits from customers order by id' >$database.txt; done
cmp shop.txt reports.txt && echo equal`

func TestTablesAreRightAfterANodeAndTheWorkerOfConnectWereKilled(t *testing.T) {
	classPath, err := reference.Programs(t.Context(), inTests(t, "compat/interop/debezium/pom.xml"), "")
	if err != nil {
		t.Fatal(err)
	}
	run(t, production.Options{}, func(c *production.Cluster) {
		const topic = "shop.public.customers"
		c.Declare(production.Declarations{
			Topics:       topic + ": {partitions: 3, settings: {cleanup.policy: compact}}",
			Applications: fmt.Sprintf("connect: {kind: connect, reads: [%s], writes: [%[1]s], maxDelay: 5m}", topic),
		})
		startPostgreSQL(c)
		c.Sh(`psql shop -c "create table customers (id int primary key, name text, visits int);
			insert into customers select n, 'Zoë', 0 from generate_series(1, 1000) n"`)
		c.Sh("cp " + filepath.Dir(filepath.SplitList(classPath)[0]) + "/*.tar.gz .")
		c.Follow("postgresql.md", "Install the connectors")
		worker := c.Commands("postgresql.md", "Start the worker", "connect-distributed.sh",
			"exec java -Xmx768m -XX:TieredStopAtLevel=1 -cp "+classPath+" org.apache.kafka.connect.cli.ConnectDistributed")
		killWorker := c.Background("connect", worker)
		c.Await("curl --silent localhost:8083/health", "healthy")
		c.Follow("postgresql.md", "From a table into a topic")
		c.Follow("postgresql.md", "From a topic into a table")
		c.Await(compareTables, "equal")

		c.Background("changes", changeRows)
		awaitNewRow := func() {
			c.Sh("psql shop -Atc 'select max(id) from customers' >newest")
			c.Await(`psql reports -Atc "select 'arrived' from customers where id > $(cat newest)"`, "arrived")
		}
		awaitNewRow()
		c.AllowMessages("broker-down")
		c.Suite.During("the loss of a node", func() { c.Kill("node2") })
		awaitNewRow()
		c.Suite.During("the return of the node", func() { c.Start("node2"); c.AwaitSync(east) })
		killWorker()
		c.Background("connect-again", worker)
		awaitNewRow()
		c.Await("touch enough; ls changed && echo stopped", "stopped")
		c.Await(compareTables, "equal")
		c.Sh(c.Commands("postgresql.md", "Check that it works"), "RUNNING", "connect-to-reports", `"payload":{"id":1}`)

		c.Declare(production.Declarations{Topics: "visits: {partitions: 1}"})
		c.Sh(`printf 'home,3\ncart,12\n' | stele produce visits`)
		c.Follow("postgresql.md", "Load a table without Connect")
		c.Sh("psql reports -Atc 'select sum(seconds) from visits' && stele group delete loader --yes", "15")
	})
}
