package command

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"

	"lictor/version"

	"github.com/posener/complete"
)

func versionCommand() *command {
	return &command{
		name:     "version",
		synopsis: "Print the version",
		example:  "version -format=json",
		about:    "Prints the version of this program, the date on which it was built, the versions of the gossip protocol that it supports, and its cryptographic module with the mode of FIPS 140-3.",
		values:   complete.Flags{"-format": complete.PredictSet("pretty", "json")},
		define: func(fs *flag.FlagSet) action {
			format := fs.String("format", "pretty", "Output `format`: pretty or json.")
			return func(_ context.Context, in *invocation) int {
				if len(in.args) > 0 {
					return in.misuse("Too many arguments (expected 0, got %d)", len(in.args))
				}
				v := version.Get()
				switch *format {
				case "pretty":
					if asConsul {
						in.ui.Output("Consul v" + version.Level)
					}
					in.ui.Output("Lictor v" + version.String())
					in.ui.Output("Build Date " + v.BuildDate)
					in.ui.Output(fmt.Sprintf("Protocol %d spoken by default, understands %d to %d (agents use the highest that all of them speak)",
						version.ProtocolDefault, version.ProtocolMin, version.ProtocolMax))
					in.ui.Output(version.Crypto().String())
					in.ui.Output("")
				case "json":
					text := versionJSON{
						Version: v.Version, Revision: v.Revision, Prerelease: v.Prerelease, BuildDate: v.BuildDate,
						RPC:    protocolRange{version.ProtocolDefault, version.ProtocolMin, version.ProtocolMax},
						Crypto: version.Crypto(),
					}
					if asConsul {
						text.Version, text.Prerelease, text.Lictor = version.Level, "", version.String()
					}
					out, err := json.MarshalIndent(text, "", "   ")
					if err != nil {
						return in.fail("Error formatting version: %s", err)
					}
					in.ui.Output(string(out))
				default:
					return in.fail("Unknown format: %s", *format)
				}
				return 0
			}
		},
	}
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
