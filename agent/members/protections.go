package members

import "strings"

// Protections is a set of the access control settings that guard a server's data. Every server has all the data and can
// become the leader, so a datacenter is only as well protected as its weakest server.
type Protections uint8

// The protections. Each of them requires AccessControl.
const (
	AccessControl   Protections = 1 << iota
	Enforcing                   // the server refuses what the rules deny, and does not just report it (acl.mode)
	DenyByDefault               // what no rule permits is denied
	KeyListPolicy               // listing KV keys needs a right of its own
	NoBootstrap                 // the API makes no first management token
	Secondary                   // tokens come from another datacenter, so nobody can make a first one here
	ClosedWhileDown             // a secondary server does not permit everything while the primary datacenter is down

	AllProtections = 1<<iota - 1
)

// protectionRows has, for each protection, its letter in gossip tags and files, and its setting.
var protectionRows = []struct {
	protection Protections
	letter     byte
	key, value string
	isDefault  bool // acl.enabled = true turns the protection on without a further setting
}{
	{AccessControl, 'a', "acl.enabled", "true", false},
	{Enforcing, 'e', "acl.mode", `"enforce"`, true},
	{DenyByDefault, 'd', "acl.default_policy", `"deny"`, false},
	{KeyListPolicy, 'l', "acl.enable_key_list_policy", "true", false},
	{NoBootstrap, 'b', "acl.msp_disable_bootstrap", "true", false},
	{Secondary, 's', "primary_datacenter", "the name of the primary datacenter", false},
	{ClosedWhileDown, 'c', "acl.down_policy", `"extend-cache"`, true},
}

// ParseProtections reads the result of String. It ignores the letters of later releases.
func ParseProtections(letters string) (p Protections) {
	for _, row := range protectionRows {
		if strings.IndexByte(letters, row.letter) >= 0 {
			p |= row.protection
		}
	}
	return p
}

// ProtectionsSetBy returns the protections for whose configuration key isSet returns true.
func ProtectionsSetBy(isSet func(key string) bool) (p Protections) {
	for _, row := range protectionRows {
		if isSet(row.key) {
			p |= row.protection
		}
	}
	return p
}

// Includes reports whether p has all protections of other.
func (p Protections) Includes(other Protections) bool { return p&other == other }

// IsPrimary reports whether a server with p enforces access control with the tokens of its own datacenter.
func (p Protections) IsPrimary() bool { return p.Includes(Enforcing) && !p.Includes(Secondary) }

// String returns one letter for each protection.
func (p Protections) String() string {
	var letters []byte
	for _, row := range protectionRows {
		if p.Includes(row.protection) {
			letters = append(letters, row.letter)
		}
	}
	return string(letters)
}

// Lines returns the settings that an operator has to write to get the protections. If acl.enabled is among them, Lines leaves out
// the protections that acl.enabled turns on by default.
func (p Protections) Lines() (lines []string) {
	for _, row := range protectionRows {
		implied := row.isDefault && p.Includes(AccessControl)
		if p.Includes(row.protection) && !implied {
			lines = append(lines, row.key+" = "+row.value)
		}
	}
	return lines
}

// Has returns the protections that a server announces.
func (t Tags) Has() Protections {
	if !t.ACLs {
		return 0
	}
	return t.Protections | AccessControl
}

// Lacks returns the protections that a server is known not to have. A server of Consul announces only whether it has access
// control, so its other protections are neither in Has nor in Lacks.
func (t Tags) Lacks() Protections {
	announcesNoDetails := t.ACLs && t.Protections == 0
	if announcesNoDetails {
		return 0
	}
	return AllProtections &^ t.Has()
}
