package cli

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"strings"
)

// This file chooses each connection setting, such as the address or the token, from flags and environment variables.

// form is one way to give a setting: a flag, and the name of an environment variable without its prefix. variable may be "".
type form struct{ flag, variable string }

// setting is a value that flags and variables can give, such as the token. Any of its flags takes precedence over all its
// variables, and any LICTOR_ variable over all CONSUL_ variables. Otherwise, the earlier form takes precedence.
type setting []form

var (
	httpAddrSetting   = setting{{"http-addr", "HTTP_ADDR"}}
	rpcAddrSetting    = setting{{"rpc-addr", "RPC_ADDR"}}
	caSetting         = setting{{"ca-file", "CACERT"}, {"ca-path", "CAPATH"}}
	tokenSetting      = setting{{"token-file", "HTTP_TOKEN_FILE"}, {"token", "HTTP_TOKEN"}}
	rpcAuthSetting    = setting{{"rpc-auth-file", ""}, {"rpc-auth", "RPC_AUTH"}}
	clientCertSetting = setting{{"client-cert", "CLIENT_CERT"}}
	clientKeySetting  = setting{{"client-key", "CLIENT_KEY"}}
	serverNameSetting = setting{{"tls-server-name", "TLS_SERVER_NAME"}}
)

// settingValue is the value of a setting. It is zero if no flag and no variable gives one.
type settingValue struct {
	value  string
	form   string // the chosen form, by the name of its flag: "ca-path" for both -ca-path and LICTOR_CAPATH
	source string // the flag, with its dash, or the whole name of the variable
	isFlag bool
}

// sources has the flags and the variables of a command.
type sources struct {
	flags  map[string]string // only the flags that are on the command line
	getenv func(string) string
	pipes  *pipeCache
	err    error // the first error from reading a file or parsing a variable
}

// sources returns the sources of a command whose flags are parsed.
func (f *TargetFlags) sources(getenv func(string) string) *sources {
	s := &sources{flags: map[string]string{}, getenv: getenv, pipes: &f.pipes}
	if f.fs != nil {
		f.fs.Visit(func(given *flag.Flag) { s.flags[given.Name] = given.Value.String() })
	}
	return s
}

// choose returns the value of a setting. An empty flag counts as not given, as in Consul, because scripts write
// -token="$TOKEN" even if they have no token.
func (s *sources) choose(forms setting) settingValue {
	for _, f := range forms {
		if value := s.flags[f.flag]; value != "" {
			return settingValue{value: value, form: f.flag, source: "-" + f.flag, isFlag: true}
		}
	}
	return s.variable(forms)
}

func (s *sources) variable(forms setting) settingValue {
	for _, prefix := range EnvPrefixes {
		for _, f := range forms {
			if f.variable == "" {
				continue
			}
			if value := s.getenv(prefix + f.variable); value != "" {
				return settingValue{value: value, form: f.flag, source: prefix + f.variable}
			}
		}
	}
	return settingValue{}
}

// secret returns the value of a secret setting. Such a setting has two forms: the first names a file that holds the secret,
// and the second is the secret itself. source is the flag or the variable that was used, or "" if there is none. An error from
// reading the file goes to s.err.
func (s *sources) secret(forms setting) (value, source string) {
	fileForm, directForms := forms[0], forms[1:]
	c := s.choose(forms)
	if c.value == "" {
		return "", ""
	}
	if namesFile := c.form == fileForm.flag; !namesFile {
		return c.value, c.source
	}
	value, err := readCredential(s.pipes, c.value, ReadSecret)
	if errors.Is(err, errEmptySecret) && !c.isFlag {
		// A user may export HTTP_TOKEN_FILE first, and then run "login" to fill that file. So an empty file that a variable names
		// is skipped, as in Consul, and the variable with the secret itself is used.
		c = s.variable(directForms)
		return c.value, c.source
	}
	if err != nil {
		s.err = cmp.Or(s.err, fmt.Errorf("%s: %w", c.source, err))
	}
	return value, c.source
}

// boolean returns the value of a variable that has no flag. An unknown word is an error, because these variables decide about TLS.
func (s *sources) boolean(name string, fallback bool) bool {
	value, variable := lookupEnv(s.getenv, name)
	word := strings.ToLower(strings.TrimSpace(value))
	switch word {
	case "":
		return fallback
	case "yes", "y", "on":
		return true
	case "no", "n", "off":
		return false
	}
	b, err := strconv.ParseBool(word)
	if err != nil {
		s.err = cmp.Or(s.err, fmt.Errorf("%s must be true or false, not %q", variable, value))
	}
	return b
}

// EnvPrefixes are the prefixes of environment variables; the first has precedence.
var EnvPrefixes = []string{"LICTOR_", "CONSUL_"}

// lookupEnv returns the value and the full name of the variable LICTOR_name or, if that is not set, CONSUL_name. Both
// results are "" if neither variable is set.
func lookupEnv(getenv func(string) string, name string) (value, variable string) {
	for _, prefix := range EnvPrefixes {
		if v := getenv(prefix + name); v != "" {
			return v, prefix + name
		}
	}
	return "", ""
}
