package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
)

// Executor makes the changes of one plan. Call Validate, and then Execute.
type Executor struct {
	Client  *kgo.Client
	Changes []desired.Change
	// Password returns the password for a user that is created or updated. It must have stored a generated password by
	// then, or an interruption would leave a user whose password nobody knows.
	Password func(user string) (string, error)
	// Mechanisms are those for which a user gets the password.
	Mechanisms []kadm.ScramMechanism
	// Schemas has the files that the changes register.
	Schemas Schemas
	// DeleteTopics deletes those of the topics that exist.
	DeleteTopics func(ctx context.Context, topics []string) error

	forecast topics.SettingsForecast
}

// A step makes those changes of one topic, principal or quota entity that belong into one request.
type step struct {
	changes []desired.Change
	send    sendFunc
}

type sendFunc func(ctx context.Context, changes []desired.Change, validateOnly bool) error

func (s step) run(ctx context.Context, validateOnly bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer cancel()
	return s.send(ctx, s.changes, validateOnly)
}

// selected returns the changes of a kind that have one of the actions, or any action if none is given.
func (x *Executor) selected(kind desired.Kind, actions ...desired.Action) []desired.Change {
	return slices.DeleteFunc(slices.Clone(x.Changes), func(c desired.Change) bool {
		hasAction := len(actions) == 0 || slices.Contains(actions, c.Action)
		return c.Kind != kind || !hasAction
	})
}

// steps orders the changes so that an interruption does no harm. New topics get the new defaults, a user can log in
// only once its topics, quotas, entry and ACLs exist, and new access is granted before old access is revoked.
func (x *Executor) steps() (steps []step) {
	add := func(send sendFunc, changes []desired.Change) {
		for _, group := range humanize.GroupBy(changes, func(c desired.Change) string { return c.Name }) {
			steps = append(steps, step{group, send})
		}
	}
	var beforeDefaults, afterDefaults []desired.Change
	for _, change := range x.selected(desired.OfTopicSetting) {
		if x.forecast.NeedsDefaultsFirst[change.Name] {
			afterDefaults = append(afterDefaults, change)
		} else {
			beforeDefaults = append(beforeDefaults, change)
		}
	}
	add(x.alterSettings, beforeDefaults)
	add(x.alterSettings, x.selected(desired.OfClusterSetting))
	add(x.alterSettings, afterDefaults)
	add(x.createTopic, x.selected(desired.OfTopic, desired.Create))
	add(x.addPartitions, x.selected(desired.OfTopic, desired.Update))
	add(withoutValidation(x.changeSubject), x.selected(desired.OfCompatibility))
	add(withoutValidation(x.changeSubject), x.selected(desired.OfSchema))
	add(x.alterQuotas, x.selected(desired.OfQuota))
	add(x.storeApplication, x.selected(desired.OfApplication))
	add(withoutValidation(x.alterACLs), x.selected(desired.OfACL, desired.Create))
	add(withoutValidation(x.setPassword), x.selected(desired.OfUser, desired.Create, desired.Update))
	// If a user went before its ACLs, a run after an interruption would not know that these ACLs are to be deleted.
	add(withoutValidation(x.alterACLs), x.selected(desired.OfACL, desired.Delete))
	add(withoutValidation(x.deleteUser), x.selected(desired.OfUser, desired.Delete))
	if topics := x.selected(desired.OfTopic, desired.Delete); len(topics) > 0 {
		steps = append(steps, step{topics, withoutValidation(x.deleteTopics)})
	}
	return steps
}

// withoutValidation adapts a request that has no validate-only form in Kafka's protocol.
func withoutValidation(send func(context.Context, []desired.Change) error) sendFunc {
	return func(ctx context.Context, changes []desired.Change, validateOnly bool) error {
		if validateOnly {
			return nil
		}
		return send(ctx, changes)
	}
}

// Validation is the cluster's verdict on a plan.
type Validation struct {
	Problems desired.Problems
	// Temporary is the number of Problems for which MayPass holds.
	Temporary int
	// Losses has the topics that would keep fewer records under the new settings.
	Losses []topics.ConfigLoss
}

// Validate lets the cluster check the changes, and changes nothing. It fails only if the cluster gives no verdict.
func (x *Executor) Validate(ctx context.Context) (v Validation, err error) {
	for _, s := range x.steps() {
		err := s.run(ctx, true)
		if err == nil {
			continue
		}
		if !admin.IsRejection(err) {
			return v, err
		}
		v.Problems.Add(s.changes[0].Line, "%v", err)
		if MayPass(err) {
			v.Temporary++
		}
	}
	byTopic := map[string][]kadm.AlterConfig{}
	for _, change := range x.selected(desired.OfTopicSetting) {
		byTopic[change.Name] = append(byTopic[change.Name], alterConfigs(change)...)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer cancel()
	x.forecast, err = topics.ForecastSettings(ctx, x.Client, alterConfigs(x.selected(desired.OfClusterSetting)...), byTopic)
	v.Losses = x.forecast.Losses
	return v, err
}

// MayPass reports whether planning again later can avoid an error of the cluster. That holds if a broker did not
// respond, if brokers may still be registering, or if another run has just made the same change.
func MayPass(err error) bool {
	lostRace := admin.IsTopicExists(err) || errors.Is(err, kerr.InvalidPartitions) || errors.Is(err, kerr.ResourceNotFound)
	isRejected := admin.IsRejection(err) || registry.IsRejection(err)
	return !isRejected || lostRace || errors.Is(err, kerr.InvalidReplicationFactor)
}

// Execute makes the changes, and passes those of each successful request to done. It stops at the first error.
func (x *Executor) Execute(ctx context.Context, done func([]desired.Change)) error {
	for _, s := range x.steps() {
		if err := s.run(ctx, false); err != nil {
			return err
		}
		done(s.changes)
	}
	partitions := map[string]int{}
	for _, change := range x.selected(desired.OfTopic, desired.Create, desired.Update) {
		partitions[change.Name] = max(1, change.Topic.Partitions)
	}
	topics.AwaitPartitions(ctx, x.Client, partitions)
	return nil
}

func alterConfigs(changes ...desired.Change) (configs []kadm.AlterConfig) {
	for _, change := range changes {
		if change.Action == desired.Delete {
			configs = append(configs, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: change.Key})
		} else {
			configs = append(configs, kadm.AlterConfig{Op: kadm.SetConfig, Name: change.Key, Value: &change.Value})
		}
	}
	return configs
}

func (x *Executor) alterSettings(ctx context.Context, changes []desired.Change, validateOnly bool) error {
	target := topics.ConfigTarget{Topic: changes[0].Name, AllBrokers: changes[0].Kind == desired.OfClusterSetting}
	return topics.AlterConfigs(ctx, x.Client, target, alterConfigs(changes...), validateOnly)
}

// storeApplication stores or removes the entry of an application.
func (x *Executor) storeApplication(ctx context.Context, changes []desired.Change, validateOnly bool) error {
	application := changes[0].Application
	application.SinceMs = cmp.Or(application.SinceMs, time.Now().UnixMilli())
	// After an interruption, the next run must still find that the entry is missing.
	if application.Kind == extension.KindShare && !validateOnly {
		if err := x.prepareShareGroups(ctx, application); err != nil {
			return err
		}
	}
	setting := desired.Change{Action: changes[0].Action, Key: config.ApplicationSetting(changes[0].Name), Value: application.StoredValue()}
	return topics.AlterConfigs(ctx, x.Client, topics.ConfigTarget{AllBrokers: true}, alterConfigs(setting), validateOnly)
}

// shareGroupSettings give a share consumer what the client files give other consumers. They belong to the group (KIP-932).
var shareGroupSettings = desired.Settings{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}

// prepareShareGroups sets those of shareGroupSettings that an operator has not set, on each group with an exact name.
func (x *Executor) prepareShareGroups(ctx context.Context, application extension.Application) error {
	for _, group := range application.Groups {
		if strings.HasSuffix(group, "*") {
			continue
		}
		target := topics.ConfigTarget{Group: group}
		configs, err := topics.DescribeConfigs(ctx, x.Client, target)
		if err != nil {
			return err
		}
		own := settingsFrom(configs, kmsg.ConfigSourceGroupConfig)
		var missing []desired.Change
		for _, name := range slices.Sorted(maps.Keys(shareGroupSettings)) {
			if _, isSet := own[name]; !isSet {
				missing = append(missing, desired.Change{Key: name, Value: shareGroupSettings[name]})
			}
		}
		if len(missing) == 0 {
			continue
		}
		if err := topics.AlterConfigs(ctx, x.Client, target, alterConfigs(missing...), false); err != nil {
			return err
		}
	}
	return nil
}

func (x *Executor) createTopic(ctx context.Context, changes []desired.Change, validateOnly bool) error {
	topic := changes[0].Topic
	settings := map[string]*string{}
	for name, value := range topic.Settings {
		settings[name] = &value
	}
	create := kadm.NewClient(x.Client).CreateTopics
	if validateOnly {
		create = kadm.NewClient(x.Client).ValidateCreateTopics
	}
	const brokerDefault = -1
	partitions, replicas := cmp.Or(topic.Partitions, brokerDefault), cmp.Or(topic.Replicas, brokerDefault)
	results, err := create(ctx, int32(partitions), int16(replicas), settings, topic.Name)
	if err := cmp.Or(err, results[topic.Name].Err); err != nil {
		return admin.WrapError("create topic "+topic.Name, err, results[topic.Name].ErrMessage)
	}
	return nil
}

func (x *Executor) addPartitions(ctx context.Context, changes []desired.Change, validateOnly bool) error {
	topic := changes[0].Topic
	update := kadm.NewClient(x.Client).UpdatePartitions
	if validateOnly {
		update = kadm.NewClient(x.Client).ValidateUpdatePartitions
	}
	results, err := update(ctx, topic.Partitions, topic.Name)
	if err := cmp.Or(err, results[topic.Name].Err); err != nil {
		return admin.WrapError("add partitions to topic "+topic.Name, err, results[topic.Name].ErrMessage)
	}
	return nil
}

func (x *Executor) deleteTopics(ctx context.Context, changes []desired.Change) error {
	var topics []string
	for _, change := range changes {
		topics = append(topics, change.Name)
	}
	return x.DeleteTopics(ctx, topics)
}

func (x *Executor) alterQuotas(ctx context.Context, changes []desired.Change, validateOnly bool) error {
	names := changes[0].Entity
	entity := access.QuotaEntity{
		User: names["user"], ClientID: names["client-id"], IP: names["ip"], Types: slices.Sorted(maps.Keys(names)),
	}
	var ops []kadm.AlterClientQuotaOp
	for _, change := range changes {
		limit, _ := strconv.ParseFloat(change.Value, 64) // desired.Parse has checked it, and a removal has none
		ops = append(ops, kadm.AlterClientQuotaOp{Key: change.Key, Value: limit, Remove: change.Action == desired.Delete})
	}
	return access.AlterQuotas(ctx, x.Client, entity, ops, validateOnly)
}

func (x *Executor) alterACLs(ctx context.Context, changes []desired.Change) (err error) {
	var entries []acl.Entry
	var filters []access.ACLFilter
	for _, change := range changes {
		for _, a := range change.ACLs {
			entries = append(entries, entryOf(a))
			filters = append(filters, access.ExactACL(entryOf(a)))
		}
	}
	if changes[0].Action == desired.Create {
		_, err = access.CreateACLs(ctx, x.Client, entries)
	} else {
		_, err = access.DeleteACLs(ctx, x.Client, filters)
	}
	return err
}

func (x *Executor) setPassword(ctx context.Context, changes []desired.Change) error {
	user := changes[0].Name
	credentials, err := access.Credentials(ctx, x.Client, user)
	if err != nil {
		return err
	}
	// The protocol cannot create a user only if it is absent, and would replace the password of the other run.
	if changes[0].Action == desired.Create && len(credentials) > 0 {
		return fmt.Errorf("create user %s: someone else has just created it", user)
	}
	for _, mechanism := range x.Mechanisms {
		if !slices.ContainsFunc(credentials, func(c kadm.CredInfo) bool { return c.Mechanism == mechanism }) {
			credentials = append(credentials, kadm.CredInfo{Mechanism: mechanism, Iterations: access.MinIterations})
		}
	}
	password, err := x.Password(user)
	if err != nil {
		return err
	}
	return access.SetPassword(ctx, x.Client, user, password, credentials)
}

func (x *Executor) deleteUser(ctx context.Context, changes []desired.Change) error {
	user := changes[0].Name
	credentials, err := access.Credentials(ctx, x.Client, user)
	if err != nil {
		return err
	}
	return access.DeleteCredentials(ctx, x.Client, user, credentials)
}
