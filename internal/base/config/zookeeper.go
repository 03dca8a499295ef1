package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var zooKeeperVariable = regexp.MustCompile(`^environment (\w+_)ZOOKEEPER_CONNECT$`)

// rejectZooKeeper returns a *SourceError with the settings to use instead if b configures a broker for ZooKeeper. With
// the default roles, each broker of such a cluster would form a cluster of its own.
func (b *Broker) rejectZooKeeper() error {
	g, usesZooKeeper := b.given["zookeeper.connect"]
	if !usesZooKeeper || b.IsSet(ProcessRoles) {
		return nil
	}
	// The advice has the form in which the operator gave zookeeper.connect: a variable with a prefix, or a property.
	spell := func(name string) string { return name }
	if match := zooKeeperVariable.FindStringSubmatch(g.source); match != nil {
		spell = func(name string) string { return match[1] + strings.ToUpper(strings.ReplaceAll(name, ".", "_")) }
	}
	var assignments []string
	for _, setting := range b.settingsWithoutZooKeeper() {
		assignments = append(assignments, spell(setting.Key)+"="+setting.Value)
	}
	return &SourceError{g.source, fmt.Errorf("this configuration is for ZooKeeper, which Stele does not need and cannot use. "+
		"Remove %s and the ZooKeeper service, and set: %s (with several brokers, replace localhost in the controller's "+
		"address by each broker's host name, and list all of them as voters, separated by commas). Use a new data "+
		"directory or volume; `stele mirror` copies the records of a running cluster",
		spell("zookeeper.connect"), strings.Join(assignments, " "))}
}

// settingsWithoutZooKeeper returns the settings that make this broker its own controller, with the same client listeners.
func (b *Broker) settingsWithoutZooKeeper() []Property {
	isController := func(listener string) bool { return strings.HasPrefix(listener, "CONTROLLER:") }
	listeners := slices.DeleteFunc(SplitList(b.String(Listeners)), isController)
	port := 9093
	for strings.Contains(strings.Join(listeners, ","), fmt.Sprint(":", port)) {
		port++
	}
	controller := fmt.Sprint("localhost:", port)

	protocols := SplitList(b.given["listener.security.protocol.map"].value)
	if len(protocols) == 0 {
		for _, listener := range listeners {
			name, _, _ := strings.Cut(listener, ":")
			protocols = append(protocols, name+":"+name)
		}
	}
	protocols = slices.DeleteFunc(protocols, isController)

	id := cmp.Or(b.given["broker.id"].value, "1")
	settings := []Property{
		{Key: "process.roles", Value: "broker,controller"},
		{Key: "node.id", Value: id},
		{Key: "controller.listener.names", Value: "CONTROLLER"},
		{Key: "controller.quorum.voters", Value: id + "@" + controller},
		{Key: "listeners", Value: strings.Join(append(listeners, "CONTROLLER://"+controller), ",")},
		{Key: "listener.security.protocol.map", Value: strings.Join(append(protocols, "CONTROLLER:PLAINTEXT"), ",")},
	}
	// A container's default address no longer applies once listeners is set. Old files give the host in its own setting.
	if b.given["advertised.listeners"].source == containerDefault {
		host := cmp.Or(b.given["advertised.host.name"].value, "localhost")
		settings = append(settings, Property{Key: "advertised.listeners", Value: "PLAINTEXT://" + host + ":9092"})
	}
	return settings
}
