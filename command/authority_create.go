package command

import (
	"bytes"
	"flag"
	"fmt"
	"os"

	"github.com/posener/complete"

	"lictor/agent/httpapi"
	"lictor/tlsutil"
)

var authorityCreateCommand = &command{
	name:     "authority create",
	synopsis: "Let the servers of a running cluster issue certificates from a CA of their own",
	about: "The servers keep a CA, but they issue certificates to new agents only when the agents of the cluster trust it. " +
		"This command writes the certificate of that CA to a file, and says which agents do not trust it yet. Run it again when you have changed them.\n" +
		"If you have the private key of the CA that your agents trust already, use \"" + program + " authority import\" instead: no agent has to change then.",
	reaches: theAPI,
	values:  complete.Flags{"-out": complete.PredictFiles("*.pem")},
	define: func(fs *flag.FlagSet) action {
		out := fs.String("out", "lictor-agent-ca.pem", "File for the certificate of the CA.")
		return func(in *invocation) int {
			var status httpapi.AuthorityStatus
			if _, err := in.api().Raw().Query("/v1/authority", &status, nil); err != nil {
				return in.fail("Error asking for the cluster's authority: %s", in.reason(err))
			}
			var distrust []string
			for _, a := range status.Agents {
				if a.TrustsCA == nil || !*a.TrustsCA {
					distrust = append(distrust, a.Node)
				}
			}
			if len(distrust) == 0 {
				return in.print("All agents trust the CA of the cluster, and the servers issue certificates from it. To add an agent: " + program + " join-token create")
			}
			roots, _, err := in.api().Connect().CARoots(nil)
			if err != nil {
				return in.fail("Error reading the certificate of the CA: %s", in.reason(err))
			}
			var ca []byte
			for _, root := range roots.Roots {
				if root.Active {
					ca = []byte(root.RootCertPEM)
				}
			}
			if old, err := os.ReadFile(*out); err != nil || !bytes.Equal(old, ca) {
				if err := tlsutil.SaveNew(*out, ca, tlsutil.CertMode); err != nil {
					return in.fail("Error writing the certificate of the CA: %s", err)
				}
			}
			return in.print(cleanText(fmt.Sprintf("The certificate of the CA is in %s. These agents do not trust it yet: %s.\n"+
				"Add it to the file in their tls.internal_rpc.ca_file, and reload them (%s reload). After that, the servers issue certificates from this CA.", *out, in.env.terminal().someOf(distrust), program)))
		}
	},
}
