package console

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

type diskRow struct {
	brokers.LogDir
	Percent int64
	Tone    string
}

// dialAdvertised dials an address as it is, except this node's own if a port mapping evidently leads to it.
func (c Cluster) dialAdvertised(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, _ := net.SplitHostPort(address)
	_, boundPort, _ := net.SplitHostPort(c.Bound)
	if address == c.Advertised && port != boundPort {
		address = c.Bound
	}
	return c.Dial(ctx, network, address)
}

func newDiskRow(dir brokers.LogDir) diskRow {
	row := diskRow{LogDir: dir, Percent: -1}
	if dir.Total > 0 && dir.Usable >= 0 {
		row.Percent = int64(100 * float64(dir.Total-dir.Usable) / float64(dir.Total))
	}
	if dir.DiskSpace != nil {
		row.Tone = map[string]string{"soft limit": "warning", "reserve": "critical"}[dir.DiskSpace.Level]
	}
	return row
}

// diagnose runs doctor. It does not change the request, so it can run beside the other queries of a page.
func (r *request) diagnose() (rules.Report, error) {
	// Doctor must see the advertised addresses as any client does, and tell a hung broker from an unreachable one.
	direct, err := r.h.newClient(r.cluster, r.session, kgo.Dialer(r.cluster.dialAdvertised))
	if err != nil {
		return rules.Report{}, err
	}
	defer direct.Close()
	diagnosis, err := report.Check(r.ctx, direct, rules.Options{})
	for i := range diagnosis.Findings {
		if f := &diagnosis.Findings[i]; f.Check == rules.AddressUnreachable {
			f.Severity = rules.Warning
			f.Evidence = append(f.Evidence, "this was tried from this node; behind NAT, clients may reach the address "+
				"anyway, which `stele doctor` on their network shows")
		}
	}
	return diagnosis, err
}

func overviewPage(r *request) (err error) {
	r.live = true
	view := struct {
		Report  rules.Report
		Checked bool
		Cluster brokers.Cluster
		Running int
		Brokers []*brokers.BrokerLoad
		Disks   []diskRow
	}{}
	var checking sync.WaitGroup
	var unchecked error
	checking.Go(func() { view.Report, unchecked = r.diagnose() })
	loads, unlisted := brokers.Loads(r.ctx, r.client)
	brokers.AddReleases(r.ctx, r.client, loads)
	ctx, cancel := context.WithTimeout(r.ctx, admin.QueryTimeout)
	defer cancel()
	view.Cluster, err = brokers.DescribeCluster(ctx, r.client, brokers.ControllerAccess{})
	checking.Wait()
	if unlisted != nil && unchecked != nil {
		return unlisted
	}
	view.Checked = unchecked == nil
	r.incomplete(unchecked, cmp.Or(unlisted, err))
	view.Brokers = loads
	for _, b := range loads {
		if !b.Fenced {
			view.Running++
		}
	}
	slices.SortFunc(view.Brokers, func(a, b *brokers.BrokerLoad) int { return cmp.Compare(a.Broker.Broker, b.Broker.Broker) })
	for _, dir := range view.Cluster.LogDirs {
		view.Disks = append(view.Disks, newDiskRow(dir))
	}
	slices.SortStableFunc(view.Disks, func(a, b diskRow) int { return cmp.Compare(a.Broker, b.Broker) })
	return r.render("overview", "Overview", view)
}
