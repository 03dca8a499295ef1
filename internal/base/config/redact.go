package config

import "regexp"

// A URL ends at a space, a quote or a backslash. The escape \u continues it, because JSON writes & as \u0026.
var (
	urlUserInfo = regexp.MustCompile(`(://)(?:[^\s"\\/]|\\u)*@`)
	urlQuery    = regexp.MustCompile(`(://(?:[^\s"\\?]|\\u)*\?)(?:[^\s"\\]|\\u)+`)
)

// RedactURLs hides the user, the password and the query of each URL in a text, because each can be a credential. Valid
// JSON stays valid. A setting whose URL can have a secret in its path must have the type Password instead.
func RedactURLs(text string) string {
	text = urlUserInfo.ReplaceAllString(text, "${1}[hidden]@")
	return urlQuery.ReplaceAllString(text, "${1}[hidden]")
}

// redactEntries applies RedactURLs to all values. Kafka defines settings such as sasl.oauthbearer.jwks.endpoint.url as
// not sensitive, so tools expect to see them.
func redactEntries(entries []Entry) []Entry {
	redact := func(value *string) {
		if value != nil {
			*value = RedactURLs(*value)
		}
	}
	for _, e := range entries {
		redact(e.Value)
		for _, synonym := range e.Synonyms {
			redact(synonym.Value)
		}
	}
	return entries
}
