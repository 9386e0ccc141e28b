package config

import (
	"cmp"
	"time"
)

// ACL has the settings of the stanza "acl". Package decode matches a key to the field of the same name, without the
// underscores. A json tag names the key if the two names differ.
type ACL struct {
	Enabled bool
	// DefaultPolicy applies when no rule of a token matches: "allow" or "deny". It is ""
	// on client agents that take the policy of their servers.
	DefaultPolicy string
	// DownPolicy applies if a client agent must resolve a token while no server answers: "allow", "deny",
	// "extend-cache" or "async-cache".
	DownPolicy string
	// Mode is "enforce" or "report". In report mode every request is evaluated, but none is refused.
	Mode string
	// TokenTTL, PolicyTTL and RoleTTL are how long a client agent caches tokens, policies and roles.
	TokenTTL, PolicyTTL, RoleTTL time.Duration
	KeyListPolicy                bool `json:"enable_key_list_policy"`   // listing keys needs key:list
	TokenReplication             bool `json:"enable_token_replication"` // copy the tokens of the primary datacenter
	TokenPersistence             bool `json:"enable_token_persistence"` // keep tokens that were set with the API
	DisableBootstrap             bool `json:"msp_disable_bootstrap"`    // disables the ACL bootstrap through the API
	Tokens                       ACLTokens
}

// ACLTokens are the tokens that the agent uses itself. Package tokens describes their purposes.
type ACLTokens struct {
	InitialManagement Secret // servers of the primary datacenter create this token
	Default           Secret
	Agent             Secret
	AgentRecovery     Secret
	Replication       Secret
	Registration      Secret `json:"config_file_service_registration"`
	DNS               Secret
}

// The values of acl.mode.
const (
	ACLEnforce = "enforce"
	ACLReport  = "report"
)

const (
	aclEnabled       = "acl.enabled"
	aclDefaultPolicy = "acl.default_policy"
)

// acl checks the settings of access control, and fills in their defaults. A server without acl.default_policy gets "deny",
// unlike in Consul, except for some -dev servers (see devKind). On a client agent the policy stays "", which means the policy of
// its servers.
func (b *builder) acl(a *ACL, n Node) {
	b.oneOf(aclDefaultPolicy, "allow", "deny")
	b.oneOf("acl.down_policy", "allow", "deny", "extend-cache", "async-cache")
	b.oneOf("acl.mode", ACLEnforce, ACLReport)
	a.Mode, a.DownPolicy = cmp.Or(a.Mode, ACLEnforce), cmp.Or(a.DownPolicy, b.defaults.stringAt("acl.down_policy"))
	switch {
	case !a.Enabled:
		if a.DefaultPolicy == "deny" {
			b.reportUnusedDeny(n)
		}
		return
	case a.DefaultPolicy == "allow":
		b.warnf("%s is \"allow\": anyone who can reach this agent can do anything that no rule denies; "+
			"when all programs have tokens, set it to \"deny\"",
			b.keyAt(aclDefaultPolicy))
	case a.DefaultPolicy == "" && n.Server && b.sources.devKind.allows:
		a.DefaultPolicy = "allow"
		b.warnf("%s turns access control on, but there is no \"acl.default_policy\": this -dev agent permits everything that no rule "+
			"denies, as Consul's does; without -dev, the default is \"deny\"",
			b.keyAt(aclEnabled))
	case a.DefaultPolicy == "" && n.Server:
		a.DefaultPolicy = "deny"
		b.warnf("%s turns access control on, but there is no \"acl.default_policy\": "+
			"this server denies what no rule permits, but Consul would permit it; set \"acl.default_policy\" to \"deny\" or \"allow\"",
			b.keyAt(aclEnabled))
	}
	if a.Mode == ACLReport {
		b.warnf("%s is \"report\": nothing is refused; to see what would be, run: lictor acl report", b.keyAt("acl.mode"))
	}
}

// reportUnusedDeny reports that default_policy = "deny" protects nothing while access control is off. A server must say whether it
// wants that. A client agent may lack acl.enabled, because it can take access control from its servers.
func (b *builder) reportUnusedDeny(n Node) {
	if n.Server && !b.isSet(aclEnabled) {
		b.needsf(aclEnabled, "%s is \"deny\", but \"acl.enabled\" is not set, so this server would permit everything; "+
			"add enabled = true to the acl block, or enabled = false to run without access control",
			b.keyAt(aclDefaultPolicy))
		return
	}
	b.warnf("%s has no effect, because \"acl.enabled\" is not true", b.keyAt(aclDefaultPolicy))
}
