package config

import (
	"fmt"
	"slices"
)

// Resource is what a setting belongs to. It is the type parameter of keys and of [Values], so that reading a topic
// setting from a broker's values does not compile.
type Resource interface{ OfBroker | OfTopic | OfGroup }

// The resources that have settings.
type (
	OfBroker struct{}
	OfTopic  struct{}
	OfGroup  struct{}
)

// Key identifies a setting of any type. keys.go declares the keys. A misspelled key, or a getter of the wrong type, does
// not compile.
type Key[R Resource] interface {
	// Name returns the name of the setting, such as "log.retention.ms".
	Name() string
	definition(R) *Def
}

type key[R Resource] struct{ def *Def }

func (k key[R]) Name() string { return k.def.Name }

// String returns the name, for messages.
func (k key[R]) String() string { return k.def.Name }

func (k key[R]) definition(R) *Def { return k.def }

// The types of keys, by the getters that accept them.
type (
	// NumberKey identifies a setting of the type short, int or long.
	NumberKey[R Resource] struct{ key[R] }
	// DoubleKey identifies a setting of the type double.
	DoubleKey[R Resource] struct{ key[R] }
	// BoolKey identifies a setting of the type boolean.
	BoolKey[R Resource] struct{ key[R] }
	// ListKey identifies a setting of the type list.
	ListKey[R Resource] struct{ key[R] }
	// TextKey identifies a setting of the type string, class or password.
	TextKey[R Resource] struct{ key[R] }
)

// The keys of broker settings that functions pass around.
type (
	BrokerKey    = Key[OfBroker]
	BrokerNumber = NumberKey[OfBroker]
	BrokerText   = TextKey[OfBroker]
)

func tableOf[R Resource]() *table {
	var resource R
	switch any(resource).(type) {
	case OfTopic:
		return topicTable
	case OfGroup:
		return groupTable
	}
	return brokerTable
}

func numberKey[R Resource](name string) NumberKey[R] {
	return NumberKey[R]{newKey[R](name, Short, Int, Long)}
}

func doubleKey[R Resource](name string) DoubleKey[R] { return DoubleKey[R]{newKey[R](name, Double)} }

func boolKey[R Resource](name string) BoolKey[R] { return BoolKey[R]{newKey[R](name, Boolean)} }

func listKey[R Resource](name string) ListKey[R] { return ListKey[R]{newKey[R](name, List)} }

func textKey[R Resource](name string) TextKey[R] {
	return TextKey[R]{newKey[R](name, String, Class, Password)}
}

// newKey panics unless the setting exists with one of the types. The keys are package variables, so a mistake fails
// every test at once, and not the first node that reads the setting.
func newKey[R Resource](name string, types ...Type) key[R] {
	def := tableOf[R]().byName[name]
	if def == nil || !slices.Contains(types, def.Type) {
		panic(fmt.Sprintf("config: there is no %s setting %s of the types %v", tableOf[R]().kind, name, types))
	}
	return key[R]{def}
}
