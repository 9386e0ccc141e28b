package acl

import (
	"flag"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/shell"
)

var loginCommand = &cli.Command{
	Name:    "login",
	Summary: "Get a token in exchange for a credential of another system",
	About: "Logs in with an auth method (see acl auth-method), and writes the secret of the new token to a file that only you can read. " +
		"Use the token with -token-file, and end it with logout.\n" +
		"Programs have a credential in a file, such as a signed JWT. With -type=oidc, a person logs in with a browser.",
	Example: "login -method=ci -bearer-token-file=jwt -token-sink-file=token\nlogin -type=oidc -method=people " +
		"-token-sink-file=token\nlogout -token-file=token",
	Reaches:    cli.TheServers,
	FlagValues: complete.Flags{"-type": complete.PredictSet("jwt", "kubernetes", typeOIDC)},
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &loginOptions{}
		fs.StringVar(&o.method, "method", "", "`name` of the auth method.")
		fs.StringVar(&o.kind, "type", "", "`type` of the auth method. Only oidc is necessary.")
		fs.StringVar(&o.credentialFile, "bearer-token-file", "", "`file` with the credential, such as a signed JWT.")
		fs.StringVar(&o.sink, "token-sink-file", "", "`file` that gets the secret of the new token.")
		fs.StringVar(&o.callback, "oidc-callback-listen-addr", "localhost:8550",
			"`address` at which this command waits for the browser. The auth method must allow http://ADDRESS"+callbackPath+
				" in AllowedRedirectURIs.")
		fs.Var(&o.meta, "meta", "A fact for the description of the token, as `key=value`. May be given several times.")
		return o.login
	},
}

// typeOIDC is the type of the auth methods with which people log in.
const typeOIDC = "oidc"

type loginOptions struct {
	method, kind, credentialFile, sink, callback string
	meta                                         cli.PairsFlag
}

func (o *loginOptions) login(in *cli.Invocation) int {
	required := []struct{ name, value string }{{"method", o.method}, {"token-sink-file", o.sink}, {"bearer-token-file", o.credentialFile}}
	if o.kind == typeOIDC {
		required = required[:2] // a login with a browser needs no -bearer-token-file
	}
	for _, f := range required {
		if f.value == "" {
			return in.Misuse("Missing required '-%s' flag", f.name)
		}
	}
	var t *api.ACLToken
	var err error
	if o.kind == typeOIDC {
		t, err = o.loginWithBrowser(in)
	} else {
		var credential string
		if credential, err = cli.ReadSecret(o.credentialFile); err != nil {
			return in.Fail("Error reading the credential: %s", err)
		}
		t, _, err = in.API().ACL().Login(&api.ACLLoginParams{AuthMethod: o.method, BearerToken: credential, Meta: o.meta}, nil)
	}
	if err != nil {
		return in.Fail("Error logging in: %s", err)
	}
	if err := in.WriteToken(o.sink, t.SecretID); err != nil {
		// The secret is lost, so the user could never log this token out. Log it out now.
		if _, logoutErr := in.API().ACL().Logout(&api.WriteOptions{Token: t.SecretID}); logoutErr != nil {
			return in.Fail("Error writing the token: %s\nThe token %s still exists. To delete it: %s acl token delete -accessor-id=%s",
				err, t.AccessorID, cli.Program, shell.Word(t.AccessorID))
		}
		return in.Fail("Error writing the token: %s", err)
	}
	return 0
}

var logoutCommand = &cli.Command{
	Name:    "logout",
	Summary: "End a token that login has made",
	About:   "Deletes the token that this command uses. It must be a token that login has made. The command prints nothing.",
	Example: "logout -token-file=token",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		fs.Bool("open-browser", false, "accepted, without effect")
		return func(in *cli.Invocation) int {
			if _, err := in.API().ACL().Logout(nil); err != nil {
				return in.Fail("Error destroying token: %s", err)
			}
			return 0
		}
	},
}
