package command

import (
	"cmp"
	"flag"
	"os"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/atomicfile"
	"lictor/rpc/wire"
)

var loginCommand = &command{
	name:     "login",
	synopsis: "Get a token in exchange for a credential of another system",
	about: "Logs in with an auth method (see acl auth-method), and writes the secret of the new token to a file that only you can read. " +
		"Use the token with -token-file, and end it with logout.\n" +
		"Programs have a credential in a file, such as a signed JWT. With -type=oidc, a person logs in with a browser.",
	example: "login -method=ci -bearer-token-file=jwt -token-sink-file=token\nlogin -type=oidc -method=people -token-sink-file=token\nlogout -token-file=token",
	reaches: theAPI,
	values:  complete.Flags{"-type": complete.PredictSet("jwt", "kubernetes", typeOIDC)},
	define: func(fs *flag.FlagSet) action {
		o := &loginOptions{}
		fs.StringVar(&o.method, "method", "", "`name` of the auth method.")
		fs.StringVar(&o.kind, "type", "", "`type` of the auth method. Only oidc is necessary.")
		fs.StringVar(&o.credential, "bearer-token-file", "", "`file` with the credential, such as a signed JWT.")
		fs.StringVar(&o.sink, "token-sink-file", "", "`file` that gets the secret of the new token.")
		fs.StringVar(&o.callback, "oidc-callback-listen-addr", "localhost:8550", "`address` at which this command waits for the browser. The auth method must allow http://ADDRESS"+callbackPath+" in AllowedRedirectURIs.")
		fs.Var(&o.meta, "meta", "A fact for the description of the token, as `key=value`. May be given several times.")
		enterpriseFlags(fs)
		return o.login
	},
}

// typeOIDC is the type of the auth methods with which people log in.
const typeOIDC = "oidc"

type loginOptions struct {
	method, kind, credential, sink, callback string
	meta                                     pairs
}

func (o *loginOptions) login(in *invocation) int {
	required := []struct{ name, value string }{{"method", o.method}, {"token-sink-file", o.sink}, {"bearer-token-file", o.credential}}
	if o.kind == typeOIDC {
		required = required[:2]
	}
	for _, f := range required {
		if f.value == "" {
			return in.misuse("Missing required '-%s' flag", f.name)
		}
	}
	var t *api.ACLToken
	var err error
	if o.kind == typeOIDC {
		t, err = o.loginWithBrowser(in)
	} else {
		var credential string
		if credential, err = readSecret(o.credential); err != nil {
			return in.fail("Error reading the credential: %s", err)
		}
		t, _, err = in.api().ACL().Login(&api.ACLLoginParams{AuthMethod: o.method, BearerToken: credential, Meta: o.meta}, nil)
	}
	if err != nil {
		return in.fail("Error logging in: %s", err)
	}
	if err := writeToken(o.sink, t.SecretID); err != nil {
		// Nobody has the secret, so nobody could end the token.
		if _, outErr := in.api().ACL().Logout(&api.WriteOptions{Token: t.SecretID}); outErr != nil {
			return in.fail("Error writing the token: %s\nThe token %s still exists. To delete it: %s acl token delete -accessor-id=%s", err, t.AccessorID, program, wire.ShellWord(t.AccessorID))
		}
		return in.fail("Error writing the token: %s", err)
	}
	return 0
}

// writeToken writes a secret to a file that only its owner can read. If path is a pipe or a
// device such as /dev/stdout, it writes to that.
func writeToken(path, secret string) error {
	if info, err := os.Stat(path); err != nil || info.Mode().IsRegular() {
		return atomicfile.Write(path, []byte(secret), 0o600)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(secret)
	return cmp.Or(err, f.Close())
}

var logoutCommand = &command{
	name:     "logout",
	synopsis: "End a token that login has made",
	about:    "Deletes the token that this command uses. It must be a token that login has made. The command prints nothing.",
	example:  "logout -token-file=token",
	reaches:  theAPI,
	define: func(fs *flag.FlagSet) action {
		enterpriseFlags(fs)
		return func(in *invocation) int {
			if _, err := in.api().ACL().Logout(nil); err != nil {
				return in.fail("Error destroying token: %s", err)
			}
			return 0
		}
	},
}
