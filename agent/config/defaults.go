package config

import "sync"

// defaults returns the default values of schemaTable. They must not be modified. Defaults that depend
// on other keys, such as those of advertise_addr and leave_on_terminate, are in builder.build.
var defaults = sync.OnceValue(func() *treeNode {
	root := newObject(place{file: "defaults"})
	schema().walk(func(f *field) {
		if f.defaultValue != nil {
			root.put(f.path, f.defaultValue)
		}
	})
	return root
})

// devHCL has the defaults that -dev changes. Files and flags take precedence over them.
const devHCL = `
bind_addr = "127.0.0.1"
server = true
log_level = "DEBUG"
enable_debug = true
disable_keyring_file = true
performance { raft_multiplier = 1 }
gossip_lan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
gossip_wan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
`

// devHTTPSHCL is added to devHCL, unless the agent goes without HTTPS: see devKind.
const devHTTPSHCL = `ports { https = 8501 }`

// devMemberHCL overrides devHCL if the agent joins another -dev agent. The port is the RPC port of that agent.
const devMemberHCL = `
server = false
disable_keyring_file = false
ports { server = 8300 }
`

// firstDevAgent is the default join address of an agent with -dev and a join token.
const firstDevAgent = "127.0.0.1:8301"

const builtInName = "built-in defaults"

// builtIn parses one of the documents above.
func builtIn(text string) *treeNode {
	n, err := parseHCL(builtInName, []byte(text))
	if err != nil {
		panic(err) // the document above is invalid
	}
	return n
}
