package security

import (
	"bytes"
	"flag"
	"fmt"
	"os"

	"github.com/posener/complete"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/tlsutil"
)

var authorityCreateCommand = &cli.Command{
	Name:    "authority create",
	Summary: "Let the servers of a running cluster issue certificates from their own CA",
	About: "The servers have a CA, but they issue certificates to new agents only after the existing agents trust it. This " +
		"command writes the CA certificate to a file, and lists the agents that do not trust it yet. Run it again after you " +
		"update those agents. If the CA is still Consul's, whose key is in snapshots, it first replaces that CA.\n" +
		"If you have the private key of the CA that your agents already trust, use \"" + cli.Program +
		" authority import\" instead: then no agent needs to change.",
	Reaches:    cli.TheAPI,
	FlagValues: complete.Flags{"-out": complete.PredictFiles("*.pem")},
	Define: func(fs *flag.FlagSet) cli.Action {
		out := fs.String("out", "lictor-agent-ca.pem", "File to write the CA certificate to.")
		return func(in *cli.Invocation) int {
			var status trust.AuthorityStatus
			if _, err := in.API().Raw().Query("/v1/authority", &status, nil); err != nil {
				return in.Fail("Error getting the CA status: %s", in.Reason(err))
			}
			var distrusting []string
			for _, a := range status.Agents {
				if a.TrustsCA == nil || !*a.TrustsCA {
					distrusting = append(distrusting, a.Node)
				}
			}
			if len(distrusting) == 0 {
				return in.Print("All agents trust the cluster's CA, and the servers issue certificates from it. To add an agent: " +
					cli.Program + " join-token create")
			}
			if status.Exposed { // it would stay in the agents' files for years
				if _, err := in.API().Raw().Write("/v1/authority/rotate", nil, nil, nil); err != nil {
					return in.Fail("Error replacing Consul's CA, whose key is in snapshots: %s", in.Reason(err))
				}
				defer in.UI.Warn(adviceForPrograms(in))
			}
			roots, _, err := in.API().Connect().CARoots(nil)
			if err != nil {
				return in.Fail("Error reading the CA certificate: %s", in.Reason(err))
			}
			var ca []byte
			for _, root := range roots.Roots {
				if root.Active {
					ca = []byte(root.RootCertPEM)
				}
			}
			if err := saveCA(in, *out, ca); err != nil {
				return in.Fail("Error writing the CA certificate: %s", err)
			}
			return in.Print(cli.EscapeText(fmt.Sprintf("The CA certificate is in %s. These agents do not trust it yet: %s.\n"+
				"Add it to their tls.internal_rpc.ca_file, and reload them (%s reload). After that, the servers issue certificates "+
				"from this CA.", *out, in.Env.Terminal().SomeOf(distrusting), cli.Program)))
		}
	},
}

// saveCA writes a CA certificate to a new file. It does nothing if the file already has the same certificate.
func saveCA(in *cli.Invocation, name string, ca []byte) error {
	output, err := in.FindResultOutput(name)
	if err != nil {
		return err
	}
	if !output.IsStream {
		if old, err := os.ReadFile(output.Path); err == nil && bytes.Equal(old, ca) {
			return nil
		}
	}
	return in.SaveNew(output, ca, tlsutil.CertMode)
}
