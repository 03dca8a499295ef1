package config

import "testing"

func TestKeyOfAnUnknownSettingOrAnotherTypeCannotBeDeclared(t *testing.T) {
	for name, declare := range map[string]func(){
		"misspelled":       func() { numberKey[OfBroker]("num.partition") },
		"another type":     func() { boolKey[OfBroker]("num.partitions") },
		"another resource": func() { numberKey[OfTopic]("num.partitions") },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("the key was declared, want a panic")
				}
			}()
			declare()
		})
	}
}
