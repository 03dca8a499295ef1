package config

import (
	"reflect"
	"strings"
	"testing"
)

func TestAMailURLKeepsPlusSignsAndDecodesThePassword(t *testing.T) {
	got, err := ParseMailURL("smtps://ann@example.com:a%2Fb@mail?from=a@b&to=ops+stele@b,c@d")
	want := Mail{
		Host: "mail", Port: 465, ImplicitTLS: true, User: "ann@example.com", Password: "a/b", From: "a@b",
		To: []string{"ops+stele@b", "c@d"},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and %v, want %+v", got, err, want)
	}
}

func TestAnInvalidMailURLIsRejectedWithoutItsPassword(t *testing.T) {
	for _, rest := range []string{
		"/@mail?from=a@b&to=c@d", "@mail", "@mail?from=a@b", "@mail:99999?from=a@b&to=c@d", "@mail?from=a@b&to=c",
		"@mail?from=a@b&to=c@d&cc=e@f", "@mail?from=a@b&to=c@d&starttls=false", "@mail?from=a@b&to=c@d;e@f",
	} {
		if _, err := ParseMailURL("smtp://ann:secret" + rest); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error without the password", rest, err)
		}
	}
}
