package command

import (
	"flag"
	"fmt"

	"lictor/version"
)

var versionCommand = &command{
	name:     "version",
	synopsis: "Print the version",
	example:  "version -format=json",
	about:    "Prints the version of this program, the date on which it was built, the versions of the gossip protocol that it supports, and its cryptographic module with the mode of FIPS 140-3.",
	define: func(fs *flag.FlagSet) action {
		format := formatFlag(fs)
		return func(in *invocation) int {
			v := version.Get()
			if *format == "json" {
				text := versionJSON{
					Version: v.Version, Revision: v.Revision, Prerelease: v.Prerelease, BuildDate: v.BuildDate,
					RPC:    protocolRange{version.ProtocolDefault, version.ProtocolMin, version.ProtocolMax},
					Crypto: version.Crypto(),
				}
				if asConsul {
					text.Version, text.Prerelease, text.Lictor = version.Level, "", version.String()
				}
				return in.printJSON(text, 3)
			}
			if asConsul {
				in.ui.Output("Consul v" + version.Level)
			}
			in.ui.Output("Lictor v" + version.String())
			in.ui.Output("Build Date " + v.BuildDate)
			in.ui.Output(fmt.Sprintf("Protocol %d spoken by default, understands %d to %d (agents use the highest that all of them speak)",
				version.ProtocolDefault, version.ProtocolMin, version.ProtocolMax))
			return in.print(version.Crypto().String() + "\n")
		}
	},
}

type versionJSON struct {
	Version    string
	Revision   string
	Prerelease string
	BuildDate  string
	RPC        protocolRange
	Crypto     version.Cryptography
	Lictor     string `json:",omitempty"` // our version, if Version is Consul's
}

type protocolRange struct{ Default, Min, Max int }
