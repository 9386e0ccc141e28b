package rehearsal

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/agent/acl"
	"lictor/agent/acl/login"
	"lictor/agent/config"
	"lictor/agent/httpapi"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds the settings of Consul's agents for which Lictor would behave differently.

// Options has what the operator knows about the settings of the cluster.
type Options struct {
	// Servers is the configuration that the servers will have with Lictor, or nil.
	Servers *config.Config
	// Accept names, by Setting.Key, the differences that the operator accepts, so that they do not stop a takeover.
	Accept []string
}

// Values of Setting.Key for differences that do not belong to a configuration key.
const (
	keyAnonymous   = "anonymous"
	keyAuthMethods = "auth-methods"
	keyCA          = "ca"
	keyFiles       = "files"
)

// Setting is a difference between some agents of Consul and Lictor.
type Setting struct {
	Key    string
	Agents []string // empty if it concerns the whole cluster
	// Effect says what programs would notice, and Advice what to do. Both are "" if programs go on working.
	Effect, Advice string
	Stops          bool // the difference stops a takeover: programs would notice it, and the operator has not accepted it
	FilesUnread    bool // an agent's files could not be read, so they may already follow Advice
}

// CompareSettings is the part of a rehearsal that compares the settings and what a caller without a token sees, and that signs. It fills in
// Settings and NotAsked of the report. It saves and restores a snapshot only if the cluster has access control or a CA.
func CompareSettings(ctx context.Context, cluster API, opts Options) (*Report, error) {
	r := newRun(cluster, opts)
	err := r.compareSettings(ctx, sync.OnceValues(func() (*standby, error) { return r.newStandby(ctx, withExamination) }))
	return &Report{Settings: r.report.Settings, NotAsked: r.report.NotAsked}, err
}

// compareSettings records the settings that differ. It calls getStandby only if it needs a server with the state of the cluster.
func (r *run) compareSettings(ctx context.Context, getStandby func() (*standby, error)) error {
	if err := r.trySigning(ctx, getStandby); err != nil {
		return err
	}
	agents, err := r.consulAgents(ctx)
	if err != nil || len(agents) == 0 {
		return err
	}
	var unanswered, withUnreadFiles []string
	for _, a := range agents {
		if a.settings == nil {
			unanswered = append(unanswered, a.name)
			continue
		}
		nextConfig := r.compareAgent(a)
		if err := r.compareCheckNames(ctx, a, nextConfig); err != nil {
			return err
		}
		if nextConfig == nil {
			withUnreadFiles = append(withUnreadFiles, a.name)
			continue
		}
		a.tokenSecret = string(nextConfig.ACL.Tokens.Agent.Bytes())
		r.compareTokens(ctx, a, nextConfig)
		r.findIgnoredCAs(a, nextConfig)
	}
	if len(unanswered) > 0 {
		r.addNotAsked("the settings of %s (%s): this command cannot query their API. Also run it on one machine of each kind",
			plural.Count(len(unanswered), "agent"), someOf(unanswered))
	}
	if len(withUnreadFiles) > 0 {
		r.addNotAsked("the files of %s (%s). To see whether Lictor starts with them, run there: lictor validate /etc/consul.d",
			plural.Count(len(withUnreadFiles), "agent"), someOf(withUnreadFiles))
	}
	if slices.ContainsFunc(agents, (*agent).forgetsTokens) {
		r.addNotAsked(`tokens from "consul acl set-agent-token". Without %s, they are lost when Consul stops: `+
			"add them to acl.tokens first", keyPersistence)
	}
	if err := r.findDockerChecks(ctx, agents); err != nil {
		return err
	}
	if !slices.ContainsFunc(agents, func(a *agent) bool { return a.isServer && a.hasACLs }) {
		r.findOmittedNames(agents, func(*agent) (*acl.Caller, bool) { return acl.Unrestricted(), true })
		return nil
	}
	if err := r.findAuthMethods(ctx); err != nil {
		return err
	}
	permitsByDefault, err := r.compareWithoutToken(ctx, getStandby)
	serverHasAnswered := slices.ContainsFunc(agents, func(a *agent) bool { return a.isServer && a.settings != nil })
	// No server has reported its settings, but what a caller without a token may read shows that the default policy is
	// "allow". Compare at least that setting.
	if permitsByDefault && !serverHasAnswered {
		inferred := config.InForce{"acl.enabled": {"true"}, "acl.default_policy": {"allow"}}
		r.compareAgent(&agent{name: "the servers", isServer: true, settings: inferred})
	}
	defaultPolicy := acl.Deny
	if permitsByDefault {
		defaultPolicy = acl.Write
	}
	r.findOmittedNames(agents, func(a *agent) (*acl.Caller, bool) { return agentRights(ctx, a, getStandby, defaultPolicy) })
	return err
}

// compareAgent records the differences of an agent whose settings are known. It returns the configuration that the agent will
// have with Lictor, or nil if that is unknown or invalid.
func (r *run) compareAgent(a *agent) *config.Config {
	nextConfig, err := r.configOf(a)
	switch {
	case err != nil:
		effect, advice := "Lictor would not start with this agent's files and flags", strings.ReplaceAll(err.Error(), "\n", "; ")
		r.addSetting(a.name, config.Difference{Key: keyFiles, Effect: effect, Advice: advice})
	case nextConfig != nil && len(nextConfig.Faults) > 0:
		effect, advice := "Lictor would ignore part of this agent's files and flags", strings.Join(nextConfig.Faults, "; ")
		r.addSetting(a.name, config.Difference{Key: keyFiles, Effect: effect, Advice: advice})
	}
	filesUnread := nextConfig == nil
	found := slices.DeleteFunc(config.Differences(a.settings, nextConfig), func(d config.Difference) bool {
		return a.getsFromServers(d.Key, nextConfig)
	})
	if !slices.ContainsFunc(found, func(d config.Difference) bool { return d.Key == keyBlocked }) {
		found = append(found, misspelledBlocks(a, nextConfig)...)
	}
	for _, d := range found {
		entry := r.addSetting(a.name, d)
		entry.FilesUnread = entry.FilesUnread || filesUnread
	}
	return nextConfig
}

// getsFromServers reports whether a client with auto_config follows the servers in a setting, with Consul and with Lictor. Its files
// then need not have the setting. nextConfig may be nil.
func (a *agent) getsFromServers(key string, nextConfig *config.Config) bool {
	var own config.ACL
	if nextConfig != nil {
		own = nextConfig.ACL
	}
	keepsAutoConfig := nextConfig == nil || nextConfig.AutoConfig.Enabled
	if !a.hasOn("auto_config.enabled") || !keepsAutoConfig {
		return false
	}
	switch key {
	case "acl.enabled", "acl.down_policy", "acl.role_ttl": // a client that sets acl.enabled itself keeps the defaults of the others
		return !own.Enabled
	case "acl.default_policy":
		return own.DefaultPolicy == ""
	case "acl.enable_key_list_policy": // only servers use it
		return true
	}
	return false
}

// findIgnoredCAs names a CA that Lictor would not use to verify programs. Only the operator knows whether any has a certificate from it.
func (r *run) findIgnoredCAs(a *agent, nextConfig *config.Config) {
	var stanzas []tlsutil.Stanza
	if https := nextConfig.TLS.HTTPS; https.VerifyIncoming && len(nextConfig.Listeners.HTTPS) > 0 {
		stanzas = append(stanzas, https)
	}
	if nextConfig.Health.AgentTLS {
		stanzas = append(stanzas, nextConfig.TLS.InternalRPC)
	}
	for _, s := range stanzas {
		if _, ignored, _ := tlsutil.ReadCAs(s.CAFile, s.CAPath); len(ignored) > 0 { // this user may be unable to read the files
			r.addNotAsked("whether programs have certificates from a CA that %s would ignore: %s", a.name, ignored[0])
			return
		}
	}
}

const keyBlocked = "http_config.block_endpoints"

// misspelledBlocks returns a difference if the HTTP API would refuse to start with the blocked paths of an agent. Package config
// cannot find that, because it does not know the routes. nextConfig may be nil.
func misspelledBlocks(a *agent, nextConfig *config.Config) []config.Difference {
	entries, pagesPath := a.settings[keyBlocked], "/ui/"
	if nextConfig != nil {
		entries, pagesPath = nextConfig.HTTP.BlockEndpoints, nextConfig.HTTP.UIPath
	}
	_, err := httpapi.CheckBlocked(entries, pagesPath)
	if err == nil {
		return nil
	}
	return []config.Difference{{
		Key: keyBlocked, Effect: "Lictor would not start: " + strings.ReplaceAll(err.Error(), "\n", "; "),
		Advice: "Correct the entry or remove it, and restart Consul",
	}}
}

// configOf returns the configuration that an agent will have with Lictor, or nil if it is unknown.
func (r *run) configOf(a *agent) (*config.Config, error) {
	if a.isServer && r.opts.Servers != nil {
		return r.opts.Servers, nil
	}
	if !isLocal(a.addr) {
		return nil, nil
	}
	return configOfProcess(a.name, a.dataDir)
}

// addSetting adds a difference to the report. agentName is "" if the difference concerns the whole cluster. Agents with the
// same difference share one entry. addSetting returns that entry, which is valid until the next call.
func (r *run) addSetting(agentName string, d config.Difference) *Setting {
	i := slices.IndexFunc(r.report.Settings, func(s Setting) bool { return s.Key == d.Key && s.Effect == d.Effect && s.Advice == d.Advice })
	if i < 0 {
		i = len(r.report.Settings)
		stops := d.Stops() && !slices.Contains(r.opts.Accept, d.Key)
		r.report.Settings = append(r.report.Settings,
			Setting{Key: d.Key, Agents: []string{}, Effect: d.Effect, Advice: d.Advice, Stops: stops})
	}
	s := &r.report.Settings[i]
	if agentName != "" && !slices.Contains(s.Agents, agentName) {
		s.Agents = append(s.Agents, agentName)
	}
	return s
}

func (r *run) addNotAsked(format string, args ...any) {
	r.report.NotAsked = append(r.report.NotAsked, fmt.Sprintf(format, args...))
}

// someOf returns the first few of some names.
func someOf(names []string) string {
	const maxNames = 3
	if len(names) <= maxNames {
		return plural.List(names)
	}
	return strings.Join(names[:maxNames], ", ") + " ..."
}

// findDockerChecks records the Docker checks of the agents. It searches the catalog, which also has the checks that were
// registered over the API, and the checks of agents that do not answer.
func (r *run) findDockerChecks(ctx context.Context, agents []*agent) error {
	answer, _, err := r.get(ctx, "/v1/health/state/any", "")
	all, _ := answer.([]any)
	for _, v := range all {
		check, _ := v.(object)
		node := text(check, "Node")
		if text(check, "Type") != "docker" || !slices.ContainsFunc(agents, func(a *agent) bool { return a.name == node }) {
			continue
		}
		for _, d := range config.Differences(config.InForce{config.DockerKey: {text(check, "CheckID")}}, nil) {
			r.addSetting(node, d)
		}
	}
	return err
}

// findAuthMethods records the auth methods whose type or settings Lictor does not support.
func (r *run) findAuthMethods(ctx context.Context) error {
	answer, _, err := r.get(ctx, "/v1/acl/auth-methods", "")
	if status(err) != 0 { // a secondary datacenter without local tokens refuses the question
		r.addNotAsked("the types of auth methods: %s", err)
		return nil
	}
	all, _ := answer.([]any)
	for _, v := range all {
		listed, _ := v.(object)
		if err := r.examineAuthMethod(ctx, text(listed, "Name"), text(listed, "Type")); err != nil {
			return err
		}
	}
	return err
}

// examineAuthMethod records an auth method if a server of Lictor could not load it, for example because it has OIDCClientAssertion.
func (r *run) examineAuthMethod(ctx context.Context, name, methodType string) error {
	record := func(reason, advice string) {
		effect := fmt.Sprintf("Nobody could log in with auth method %q, because %s", name, reason)
		r.addSetting("", config.Difference{Key: keyAuthMethods, Effect: effect, Advice: advice})
	}
	if !slices.Contains(login.Types, methodType) {
		record("Lictor does not support the type "+methodType,
			"Move its users to a method of one of these types, and delete it: "+strings.Join(login.Types, ", "))
		return nil
	}
	answer, _, err := r.get(ctx, authMethods.detail+name, "") // the list has no Config
	if status(err) != 0 {
		r.addNotAsked("whether the auth method %q works: %s", name, err)
		return nil
	}
	if err != nil {
		return err
	}
	method, _ := answer.(object)
	settings, _ := method["Config"].(object)
	_, err = login.New(&wire.ACLAuthMethod{Name: name, Type: methodType, Config: settings})
	switch {
	case err == nil:
	case slices.Contains(slices.Collect(maps.Values(settings)), any(wire.HiddenToken)): // the placeholder may be what is invalid
		r.addNotAsked("whether the auth method %q works: its secrets are hidden from this token", name)
	default:
		record(fmt.Sprintf("Lictor rejects its settings (%s)", err), "Change the method with acl auth-method update, or delete it")
	}
	return nil
}
