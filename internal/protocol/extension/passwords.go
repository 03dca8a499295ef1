package extension

import "time"

// PasswordChange is a step in the rotation of a SCRAM user's password.
type PasswordChange struct {
	User string `json:"user"`
	// New has the new password for each of the user's mechanisms. If it is empty, the current password stays.
	New []SaltedPassword `json:"new,omitempty"`
	// KeepOld lets the replaced password work too, until a change without KeepOld. That change closes the connections with all
	// but the newest password, and revokes the user's delegation tokens.
	KeepOld bool `json:"keepOld,omitempty"`
}

// SaltedPassword is the SaltedPassword of RFC 5802. Its salt and iterations must be those of the user's current password,
// because a server sends them before it can know which password the client has.
type SaltedPassword struct {
	Mechanism int8   `json:"mechanism"`
	Salt      []byte `json:"salt"`
	Salted    []byte `json:"salted"`
}

// Password describes one SCRAM credential. Anybody who begins a login learns the salt and the iterations.
type Password struct {
	User       string `json:"user"`
	Mechanism  int8   `json:"mechanism"`
	Salt       []byte `json:"salt"`
	Iterations int32  `json:"iterations"`
	// HasOld is set while an old password works too.
	HasOld bool `json:"hasOld,omitempty"`
}

// Passwords is what one broker knows of the SCRAM users.
type Passwords struct {
	Passwords []Password `json:"passwords"`
	// OldInUse has, by user, the addresses that have a connection to this broker with a password that was replaced.
	OldInUse map[string][]string `json:"oldInUse,omitempty"`
}

// LoginInterval is how often a node records the logins of one user from one address, at most.
const LoginInterval = 6 * time.Hour
