package command

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-uuid"
	"github.com/posener/complete"

	"lictor/plural"
	"lictor/rpc/wire"
)

// aclKind describes one kind of object, such as policies. The commands that create, read,
// update, delete and list objects are the same for every kind; see commands. T is the object,
// and E is its entry in a list.
type aclKind[T, E any] struct {
	word string // "auth-method", as in "acl auth-method read"
	noun string // "an auth method"

	idFlag string            // the flag that identifies an object
	names  map[string]string // IDs of built-in objects that people may call by name
	id     func(*T) string

	create     func(*api.ACL, *T, *api.WriteOptions) (*T, *api.WriteMeta, error)
	update     func(*api.ACL, *T, *api.WriteOptions) (*T, *api.WriteMeta, error)
	read       func(*api.ACL, string, *api.QueryOptions) (*T, *api.QueryMeta, error)
	readByName func(*api.ACL, string, *api.QueryOptions) (*T, *api.QueryMeta, error) // nil if the objects have no names beside their IDs
	remove     func(*api.ACL, string, *api.WriteOptions) (*api.WriteMeta, error)
	list       func(*api.ACL, *api.QueryOptions) ([]E, *api.QueryMeta, error)

	// define registers the flags that set the fields of an object. For the update command,
	// update is true.
	define func(fs *flag.FlagSet, update bool) aclChange[T]
	// required are the flags that the create command needs.
	required []string
	// bare returns an object with only the fields that never change. The update command
	// starts from it if -no-merge is given. If bare is nil, there is no such flag.
	bare func(*T) *T
	// secret returns the field of an object that holds its secret. If it is not nil, the create
	// command can write the secret to a file.
	secret func(*T) *string
	// hide replaces the secrets in an object, and reports whether it had any. It is nil for kinds without secrets.
	hide func(*T) bool
	// describe writes the lines about an object.
	describe func(d *description, obj *T)
	// heading is the line of describe that becomes the heading of a list entry. If it is "",
	// entries have no heading, and an empty line follows each object.
	heading string

	about       string         // says what the objects are for
	aboutUpdate string         // says what the flags of the update command do with lists
	example     string         // arguments of a create command
	values      complete.Flags // completes the values of flags
}

// aclChange sets the fields of obj that were given as flags.
type aclChange[T any] func(in *invocation, obj *T) error

// aclFormat has the flags for the output of a command.
type aclFormat struct {
	format outputFormat
	meta   bool
	hides  bool   // the output has no secrets, unless the user asks for them
	show   bool   // -show-secrets
	sink   string // file for the secret of a new object; "" if the output has it
}

// outputFormat is a flag that takes pretty or json. It refuses others before the command does
// anything: the secret of a new token is printed only once.
type outputFormat string

func (f *outputFormat) String() string { return string(*f) }

func (f *outputFormat) Set(text string) error {
	if !knownFormat(text) {
		return fmt.Errorf("Unknown format: %s. Give pretty or json", text)
	}
	*f = outputFormat(text)
	return nil
}

// aclFormatFlags registers the flags for the output.
func aclFormatFlags(fs *flag.FlagSet) *aclFormat {
	o := &aclFormat{format: "pretty"}
	fs.Var(&o.format, "format", "Output `format`: pretty or json.")
	fs.BoolVar(&o.meta, "meta", false, "Also print the hash and the indexes.")
	return o
}

// registerShow registers the flag without which the output has no secrets. Scripts for Consul expect them.
func (o *aclFormat) registerShow(fs *flag.FlagSet) {
	o.hides = true
	fs.BoolVar(&o.show, "show-secrets", asConsul, "Print secrets, and not "+wire.HiddenToken+" in their place.")
}

func (o *aclFormat) hidesSecrets() bool { return o.hides && !o.show }

// hideSecret replaces the secret of a token. It reports whether there was one.
func hideSecret(secret *string) bool {
	if *secret == "" || *secret == wire.HiddenToken || *secret == wire.ACLAnonymousSecret {
		return false
	}
	*secret = wire.HiddenToken
	return true
}

// noteHidden says how to get the secrets. In text, people see what is missing; a script that reads JSON would not.
func (o *aclFormat) noteHidden(in *invocation) {
	if o.format == "json" {
		in.ui.Warn("Secrets are hidden. To print them, give -show-secrets.")
	}
}

// registerSink registers the flag for the file that gets the secret.
func (o *aclFormat) registerSink(fs *flag.FlagSet) {
	fs.Var((*destination)(&o.sink), "token-sink-file", "Write the secret to this `file`, which only you can read, and not to the output.")
}

// aclCommands returns all subcommands of acl.
func aclCommands() []*command {
	tokens := aclTokens()
	return slices.Concat(aclPolicies().commands(), aclRoles().commands(), aclAuthMethods().commands(), aclBindingRules().commands(), []*command{
		tokens.createCommand(), aclTokenReadCommand(), tokens.updateCommand(), tokens.deleteCommand(), aclTokenListCommand(), aclTokenCloneCommand(),
		aclBootstrapCommand, aclSetAgentTokenCommand, aclWhoamiCommand, aclCheckCommand, aclReportCommand, aclSuggestCommand,
		aclPolicyValidateCommand, templatedPolicyListCommand, templatedPolicyReadCommand, templatedPolicyPreviewCommand,
	})
}

// commands returns the commands for the kind.
func (k *aclKind[T, E]) commands() []*command {
	return []*command{k.createCommand(), k.readCommand(), k.updateCommand(), k.deleteCommand(), k.listCommand()}
}

// name returns the noun without its article.
func (k *aclKind[T, E]) name() string {
	_, name, _ := strings.Cut(k.noun, " ")
	return name
}

// command returns a command with the parts that all commands for the kind share.
func (k *aclKind[T, E]) command(verb, synopsis, about, example string, define func(*flag.FlagSet) action) *command {
	name := "acl " + k.word + " " + verb
	return &command{
		name: name, synopsis: synopsis, about: about, example: strings.TrimSpace(name + " " + example),
		reaches: theServers, values: k.values, define: define,
	}
}

func (k *aclKind[T, E]) createCommand() *command {
	c := k.command("create", "Create "+k.noun, "Creates "+k.noun+". "+k.about, k.example, func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		if k.secret != nil {
			out.registerSink(fs)
		} else if k.hide != nil { // the user has given the secrets
			out.registerShow(fs)
		}
		change := k.define(fs, false)
		return func(in *invocation) int {
			for _, name := range k.required {
				if fs.Lookup(name).Value.String() == "" {
					return in.misuse("Missing required '-%s' flag", name)
				}
			}
			if len(in.args) > 0 {
				return in.misuse("%s", tooMany("0", in.args))
			}
			obj := new(T)
			if err := change(in, obj); err != nil {
				return in.fail("%s", err)
			}
			made, _, err := k.create(in.api().ACL(), obj, nil)
			if err != nil {
				return in.fail("Failed to create new %s: %s", k.name(), err)
			}
			return k.printNew(in, out, made)
		}
	})
	c.takes = anyNumber // somebody who gives the name as an argument hears which flag is missing
	return c
}

func (k *aclKind[T, E]) readCommand() *command {
	return k.command("read", "Show "+k.noun, "Prints "+k.noun+".", k.sample(), func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		if k.hide != nil {
			out.registerShow(fs)
		}
		which := k.selector(fs, true)
		return func(in *invocation) int {
			out.show = out.show || out.format == "json" // scripts change the JSON, and write it back
			obj, err := k.find(in, which)
			if err != nil {
				return in.fail("%s", err)
			}
			return k.print(in, out, obj)
		}
	})
}

func (k *aclKind[T, E]) updateCommand() *command {
	about := "Changes " + k.noun + ". What you do not give stays as it is. " + k.aboutUpdate
	return k.command("update", "Change "+k.noun, about, k.sample()+` -description="a new text"`, func(fs *flag.FlagSet) action {
		var replace bool
		out := aclFormatFlags(fs)
		if k.hide != nil {
			out.registerShow(fs)
		}
		which := k.selector(fs, false)
		change := k.define(fs, true)
		if k.bare != nil {
			fs.BoolVar(&replace, "no-merge", false, "Clear everything that is not given.")
		}
		return func(in *invocation) int {
			if which.name == "" && k.readByName != nil {
				which.name = fs.Lookup("name").Value.String()
			}
			obj, err := k.find(in, which)
			if err != nil {
				return in.fail("%s", err)
			}
			if replace {
				obj = k.bare(obj)
			}
			if err := change(in, obj); err != nil {
				return in.fail("%s", err)
			}
			changed, _, err := k.update(in.api().ACL(), obj, nil)
			if err != nil {
				return in.fail("Error updating %s %q: %s", k.name(), k.id(obj), err)
			}
			return k.print(in, out, changed)
		}
	})
}

func (k *aclKind[T, E]) deleteCommand() *command {
	return k.command("delete", "Delete "+k.noun, "Deletes "+k.noun+".", k.sample(), func(fs *flag.FlagSet) action {
		which := k.selector(fs, true)
		return func(in *invocation) int {
			id, err := k.findID(in, which)
			if err != nil {
				return in.fail("%s", err)
			}
			if _, err := k.remove(in.api().ACL(), id, nil); err != nil {
				return in.fail("Error deleting %s %q: %s", k.name(), id, err)
			}
			return in.printf("%s %q deleted successfully", upperFirst(k.name()), id)
		}
	})
}

func (k *aclKind[T, E]) listCommand() *command {
	name := k.name()
	many := plural.Of(name)
	return k.command("list", "List the "+many, "Lists the "+many+" of the cluster.", "", func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		return func(in *invocation) int {
			entries, _, err := k.list(in.api().ACL(), in.query())
			if err != nil {
				return in.fail("Failed to retrieve the %s list: %s", name, err)
			}
			if out.format == "json" {
				return in.printJSON(entries, aclIndent)
			}
			for _, e := range entries {
				in.ui.Output(k.text(asObject[T](e), out.meta, true))
			}
			return 0
		}
	})
}

// aclIndent is the indentation of JSON in Consul's acl commands.
const aclIndent = 4

// print prints one object and returns the exit status.
func (k *aclKind[T, E]) print(in *invocation, out *aclFormat, obj *T) int {
	if out.hidesSecrets() && k.hide(obj) {
		out.noteHidden(in)
	}
	if out.format == "json" {
		return in.printJSON(obj, aclIndent)
	}
	return in.print(k.text(obj, out.meta, false))
}

// printNew is like print, for an object that was just made. It writes the secret to the file that the
// user has named. If that fails, the output has the secret, because nobody could read it again without
// the right acl:write.
func (k *aclKind[T, E]) printNew(in *invocation, out *aclFormat, obj *T) int {
	if out.sink != "" {
		if err := writeToken(out.sink, *k.secret(obj)); err != nil {
			k.print(in, out, obj)
			return in.fail("Error writing the secret: %s\nThe %s exists, and its secret is only in the output of this command.", err, k.name())
		}
		*k.secret(obj) = wire.HiddenToken
	}
	return k.print(in, out, obj)
}

// text returns the lines about an object.
func (k *aclKind[T, E]) text(obj *T, meta, listed bool) string {
	d := &description{meta: meta}
	if listed {
		d.heading = k.heading
	}
	k.describe(d, obj)
	text := d.String()
	if k.heading == "" {
		return text // the printer's line break ends an empty line
	}
	return strings.TrimSuffix(text, "\n")
}

// sample returns a flag that identifies an object, for examples.
func (k *aclKind[T, E]) sample() string {
	if k.readByName != nil || k.idFlag == "name" {
		return "-name=" + cmp.Or(exampleNames[k.word], "web")
	}
	return "-" + k.idFlag + "=6b85cc8f"
}

var exampleNames = map[string]string{"auth-method": "ci", "role": "ops"}

// accessorFlag identifies a token. Consul called it -id before.
const accessorFlag = "accessor-id"

// aclSelector has the flags that identify one object.
type aclSelector struct{ id, name string }

// selector registers the flags that identify an object. It leaves out -name if withName is
// false: the update command has a flag -name already, which can also change the name.
func (k *aclKind[T, E]) selector(fs *flag.FlagSet, withName bool) *aclSelector {
	s := &aclSelector{}
	if k.idFlag == "name" {
		fs.StringVar(&s.id, k.idFlag, "", "`name` of the "+k.name()+".")
		return s
	}
	fs.StringVar(&s.id, k.idFlag, "", "`ID` of the "+k.name()+", or its first characters.")
	if k.idFlag == accessorFlag {
		fs.StringVar(&s.id, "id", "", "Outdated: use -"+accessorFlag+".")
	}
	if k.readByName != nil && withName {
		fs.StringVar(&s.name, "name", "", "`name` of the "+k.name()+".")
	}
	return s
}

// find reads the object that the flags identify.
func (k *aclKind[T, E]) find(in *invocation, which *aclSelector) (*T, error) {
	read, key := k.readByName, which.name
	if which.id != "" || key == "" {
		read = k.read
		var err error
		if key, err = k.findID(in, which); err != nil {
			return nil, err
		}
	}
	obj, _, err := read(in.api().ACL(), key, in.query())
	if err != nil {
		return nil, fmt.Errorf("Error reading %s %q: %w", k.name(), key, err)
	}
	if obj == nil {
		return nil, fmt.Errorf("%s not found: %q", upperFirst(k.name()), key)
	}
	return obj, nil
}

// findID returns the ID of the object that the flags identify. It warns of an outdated flag.
func (k *aclKind[T, E]) findID(in *invocation, which *aclSelector) (string, error) {
	if k.idFlag == accessorFlag && in.given("id") {
		in.ui.Warn("-id is outdated: use -" + accessorFlag + ".")
	}
	switch {
	case which.id != "":
		return k.fullID(in, which.id)
	case k.readByName == nil:
		return "", usageError(fmt.Sprintf("Missing required '-%s' flag", k.idFlag))
	case which.name == "":
		return "", usageError(fmt.Sprintf("Must specify either the -%s or -name parameters", k.idFlag))
	}
	obj, err := k.find(in, which)
	if err != nil {
		return "", err
	}
	return k.id(obj), nil
}

// fullID returns the ID that begins with prefix. It asks for a list only if prefix is not
// complete.
func (k *aclKind[T, E]) fullID(in *invocation, prefix string) (string, error) {
	if id := k.names[prefix]; id != "" {
		return id, nil
	}
	if prefix == "" || k.idFlag == "name" {
		return prefix, nil
	}
	if prefix == in.api().token {
		// The ID becomes part of a URL, which may be logged.
		return "", errors.New("This is the secret of a token, not its ID. To see the ID: " + program + " acl whoami")
	}
	if _, err := uuid.ParseUUID(prefix); err == nil {
		return prefix, nil
	}
	entries, _, err := k.list(in.api().ACL(), in.query())
	if err != nil {
		return "", fmt.Errorf("Failed to retrieve the %s list: %w", k.name(), err)
	}
	var found []string
	for _, e := range entries {
		if id := k.id(asObject[T](e)); strings.HasPrefix(id, strings.ToLower(prefix)) {
			found = append(found, id)
		}
	}
	switch len(found) {
	case 0:
		return "", fmt.Errorf("No such %s ID with prefix: %s", k.name(), prefix)
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("%d %s IDs begin with %s: %s. Give more characters.", len(found), k.name(), prefix, enumerate(found))
}
