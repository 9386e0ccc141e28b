package acl

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/uuidtext"
	"lictor/rpc/wire"
)

// This file has the subcommands of "acl" that all kinds of ACL objects share. Each kind (token, policy, role, auth method,
// binding rule) fills in an aclKind with its API calls and its flags, and aclKind builds the commands from them.

// aclKind describes one kind of object, such as policies. The commands that create, read,
// update, delete and list objects are the same for every kind; see commands. T is the object,
// and E is its entry in a list.
type aclKind[T, E any] struct {
	subcommand string // "auth-method", as in "acl auth-method read"
	noun       string // "an auth method"

	idFlag     string            // the flag that identifies an object
	builtInIDs map[string]string // IDs of built-in objects that people may call by name
	id         func(*T) string

	create     func(*api.ACL, *T, *api.WriteOptions) (*T, *api.WriteMeta, error)
	update     func(*api.ACL, *T, *api.WriteOptions) (*T, *api.WriteMeta, error)
	read       aclRead[T]
	readByName aclRead[T] // nil if the objects have no names beside their IDs
	remove     func(*api.ACL, string, *api.WriteOptions) (*api.WriteMeta, error)
	list       aclList[E]
	// defineList registers flags that shorten the list, and returns the function that obeys them. It may be nil.
	defineList func(*flag.FlagSet) aclList[E]

	// define registers the flags that set the fields of an object.
	define func(fs *flag.FlagSet, action aclAction) aclChange[T]
	// required are the flags that the create command needs.
	required []string
	// fixedFields returns a copy of an object with only the fields that never change. With -no-merge, the update command starts
	// from this copy. If fixedFields is nil, the command has no flag -no-merge.
	fixedFields func(*T) *T
	// secret returns a pointer to the field that holds the secret that the servers generate. Only tokens have this function. Their
	// create command can write the secret to a file.
	secret func(*T) *string
	// hide replaces all secrets in an object with a placeholder, for the output. It is nil for kinds without secrets.
	hide func(*T)
	// warn warns about an object that was just created or updated. It may be nil.
	warn func(*cli.Invocation, *T)
	// describe writes the lines about an object.
	describe func(d *description, obj *T)
	// heading is the label of the line that becomes the heading of a list entry. If heading is "", entries have no heading,
	// and an empty line follows each object.
	heading string

	about       string         // says what the objects are for
	aboutUpdate string         // says what the flags of the update command do with lists
	example     string         // arguments of a create command
	values      complete.Flags // completes the values of flags
}

// aclAction says for which command flags are defined.
type aclAction int

const (
	forCreate aclAction = iota
	forUpdate
)

// aclChange sets the fields of obj that were given as flags.
type aclChange[T any] func(in *cli.Invocation, obj *T) error

// aclFormat has the flags for the output of a command.
type aclFormat struct {
	format      outputFormat
	meta        bool
	hasShowFlag bool   // the command has the flag -show-secrets
	show        bool   // the value of -show-secrets
	sink        string // file for the secret of a new object; "" prints the secret
}

// outputFormat is a flag that accepts pretty or json. Any other value is refused before the command does anything, because
// the secret of a new token is printed only once.
type outputFormat string

func (f *outputFormat) String() string { return string(*f) }

func (f *outputFormat) Set(text string) error {
	if !cli.KnownFormat(text) {
		return fmt.Errorf("Unknown format: %s. Use pretty or json", text)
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

// registerShow registers the flag -show-secrets. See hidesSecrets.
func (o *aclFormat) registerShow(fs *flag.FlagSet) {
	o.hasShowFlag = true
	fs.BoolVar(&o.show, "show-secrets", cli.AsConsul,
		"Print secrets on a terminal instead of "+wire.HiddenToken+". JSON output, pipes and files always include them.")
}

// hidesSecrets reports whether the command replaces the secrets in its output. Without -show-secrets, secrets are hidden
// only in text on a terminal, where bystanders can read them. Any other output is for a program, which needs the secrets.
// -show-secrets=false hides them in all output.
func (o *aclFormat) hidesSecrets(in *cli.Invocation) bool {
	if !o.hasShowFlag || o.show {
		return false
	}
	textOnTerminal := o.format != "json" && in.Env.OnTerminal
	return textOnTerminal || in.Given("show-secrets")
}

// hideSecret replaces the secret of a token, except for the well-known secret of the anonymous token.
func hideSecret(secret *string) {
	if *secret != "" && *secret != wire.ACLAnonymousSecret {
		*secret = wire.HiddenToken
	}
}

// registerSink registers the flag for the file that gets the secret.
func (o *aclFormat) registerSink(fs *flag.FlagSet) {
	fs.Var((*cli.DestinationFlag)(&o.sink), "token-sink-file",
		"Write the secret to this `file`, which only you can read, instead of printing it.")
}

// commands returns the commands for the kind.
func (k *aclKind[T, E]) commands() []*cli.Command {
	return []*cli.Command{k.createCommand(), k.readCommand(), k.updateCommand(), k.deleteCommand(), k.listCommand()}
}

// name returns the noun without its article.
func (k *aclKind[T, E]) name() string {
	_, name, _ := strings.Cut(k.noun, " ")
	return name
}

// command returns a command with the parts that all commands for the kind share.
func (k *aclKind[T, E]) command(verb, synopsis, about, example string, define func(*flag.FlagSet) cli.Action) *cli.Command {
	name := "acl " + k.subcommand + " " + verb
	return &cli.Command{
		Name: name, Summary: synopsis, About: about, Example: strings.TrimSpace(name + " " + example),
		Reaches: cli.TheServers, FlagValues: k.values, Define: define,
	}
}

func (k *aclKind[T, E]) createCommand() *cli.Command {
	c := k.command("create", "Create "+k.noun, "Creates "+k.noun+". "+k.about, k.example, func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		if k.secret != nil {
			out.registerSink(fs)
		} else if k.hide != nil { // the secrets of this kind come from the user, so the output may hide them
			out.registerShow(fs)
		}
		change := k.define(fs, forCreate)
		return func(in *cli.Invocation) int {
			for _, name := range k.required {
				if fs.Lookup(name).Value.String() == "" {
					return in.Misuse("Missing required '-%s' flag", name)
				}
			}
			if len(in.Args) > 0 {
				return in.Misuse("%s", cli.TooMany("0", in.Args))
			}
			obj := new(T)
			if err := change(in, obj); err != nil {
				return in.Fail("%s", err)
			}
			created, _, err := k.create(in.API().ACL(), obj, nil)
			if err != nil {
				return in.Fail("Failed to create new %s: %s", k.name(), err)
			}
			if k.warn != nil {
				k.warn(in, obj)
			}
			return k.printNew(in, out, created)
		}
	})
	// The action refuses arguments itself, after it has checked the required flags. So a user who gives the name as an
	// argument is told that the flag -name is missing.
	c.Takes = cli.AnyNumber
	return c
}

func (k *aclKind[T, E]) readCommand() *cli.Command {
	return k.command("read", "Show "+k.noun, "Prints "+k.noun+".", k.exampleSelector(), func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		if k.hide != nil {
			out.registerShow(fs)
		}
		selector := k.registerSelector(fs)
		return func(in *cli.Invocation) int {
			obj, err := k.find(in, selector)
			if err != nil {
				return in.Fail("%s", err)
			}
			return k.print(in, out, obj)
		}
	})
}

func (k *aclKind[T, E]) updateCommand() *cli.Command {
	about := "Changes " + k.noun + ". Fields that you do not specify keep their values. " + k.aboutUpdate
	return k.command("update", "Change "+k.noun, about, k.exampleSelector()+` -description="new description"`, func(fs *flag.FlagSet) cli.Action {
		var replace bool
		out := aclFormatFlags(fs)
		if k.hide != nil {
			out.registerShow(fs)
		}
		selector := k.registerID(fs)
		change := k.define(fs, forUpdate)
		if k.fixedFields != nil {
			fs.BoolVar(&replace, "no-merge", false, "Clear all fields that you do not specify.")
		}
		return func(in *cli.Invocation) int {
			// Without an ID, the flag -name selects the object. With an ID, -name is the new name of the object.
			if selector.name == "" && k.readByName != nil {
				selector.name = fs.Lookup("name").Value.String()
			}
			obj, err := k.find(in, selector)
			if err != nil {
				return in.Fail("%s", err)
			}
			if replace {
				obj = k.fixedFields(obj)
			}
			if err := change(in, obj); err != nil {
				return in.Fail("%s", err)
			}
			changed, _, err := k.update(in.API().ACL(), obj, nil)
			if err != nil {
				return in.Fail("Error updating %s %q: %s", k.name(), k.id(obj), err)
			}
			if k.warn != nil {
				k.warn(in, obj)
			}
			return k.print(in, out, changed)
		}
	})
}

func (k *aclKind[T, E]) deleteCommand() *cli.Command {
	return k.command("delete", "Delete "+k.noun, "Deletes "+k.noun+".", k.exampleSelector(), func(fs *flag.FlagSet) cli.Action {
		selector := k.registerSelector(fs)
		return func(in *cli.Invocation) int {
			id, err := k.findID(in, selector)
			if err != nil {
				return in.Fail("%s", err)
			}
			if _, err := k.remove(in.API().ACL(), id, nil); err != nil {
				return in.Fail("Error deleting %s %q: %s", k.name(), id, err)
			}
			return in.Printf("%s %q deleted successfully", cli.UpperFirst(k.name()), id)
		}
	})
}

func (k *aclKind[T, E]) listCommand() *cli.Command {
	name := k.name()
	pluralName := plural.Of(name)
	return k.command("list", "List the "+pluralName, "Lists the "+pluralName+" of the cluster.", "", func(fs *flag.FlagSet) cli.Action {
		out, list := aclFormatFlags(fs), k.list
		if k.defineList != nil {
			list = k.defineList(fs)
		}
		return func(in *cli.Invocation) int {
			entries, _, err := list(in.API().ACL(), in.QueryOptions())
			if err != nil {
				return in.Fail("Failed to retrieve the %s list: %s", name, err)
			}
			if out.format == "json" {
				return in.PrintJSON(entries, aclIndent)
			}
			for _, e := range entries {
				in.UI.Output(k.text(asObject[T](e), out.meta, k.heading))
			}
			return 0
		}
	})
}

// aclList fetches the entries of a list.
type aclList[E any] func(*api.ACL, *api.QueryOptions) ([]E, *api.QueryMeta, error)

// aclIndent is the indentation of JSON in Consul's acl commands.
const aclIndent = 4

// print prints one object and returns the exit status.
func (k *aclKind[T, E]) print(in *cli.Invocation, out *aclFormat, obj *T) int {
	if out.hidesSecrets(in) {
		k.hide(obj)
	}
	if out.format == "json" {
		return in.PrintJSON(obj, aclIndent)
	}
	const noHeading = ""
	return in.Print(k.text(obj, out.meta, noHeading))
}

// printNew is like print, for an object that was just created. With -token-sink-file, it writes the secret to that file and hides the
// secret in the output. If the write fails, it prints the secret, because reading the secret again would need acl:write.
func (k *aclKind[T, E]) printNew(in *cli.Invocation, out *aclFormat, obj *T) int {
	if out.sink != "" {
		if err := in.WriteToken(out.sink, *k.secret(obj)); err != nil {
			k.print(in, out, obj)
			return in.Fail("Error writing the secret: %s\nThe %s was created, and its secret appears only in the output of this command.",
				err, k.name())
		}
		*k.secret(obj) = wire.HiddenToken
	}
	return k.print(in, out, obj)
}

// text returns the lines about an object. meta adds the hash and the indexes. heading is k.heading for an entry of a list, and
// "" for a single object.
func (k *aclKind[T, E]) text(obj *T, meta bool, heading string) string {
	d := &description{meta: meta, heading: heading}
	k.describe(d, obj)
	text := d.String()
	if k.heading == "" {
		// For a kind without headings, an empty line follows each object. So the last line break stays, and UI.Output adds another.
		return text
	}
	return strings.TrimSuffix(text, "\n")
}

// exampleSelector returns a flag that identifies an object, for examples.
func (k *aclKind[T, E]) exampleSelector() string {
	if k.readByName != nil || k.idFlag == "name" {
		return "-name=" + cmp.Or(exampleNames[k.subcommand], "web")
	}
	return "-" + k.idFlag + "=6b85cc8f"
}

var exampleNames = map[string]string{"auth-method": "ci", "role": "ops"}

// accessorFlag is the flag that identifies a token. Its old name in Consul is -id.
const accessorFlag = "accessor-id"

// aclSelector has the flags that identify one object.
type aclSelector struct{ id, name string }

// registerSelector registers the flags that identify an object.
func (k *aclKind[T, E]) registerSelector(fs *flag.FlagSet) *aclSelector {
	s := k.registerID(fs)
	if k.idFlag != "name" && k.readByName != nil {
		fs.StringVar(&s.name, "name", "", "`name` of the "+k.name()+".")
	}
	return s
}

// registerID is like registerSelector, without the choice by name. The update command has its own -name flag, which can also rename the object.
func (k *aclKind[T, E]) registerID(fs *flag.FlagSet) *aclSelector {
	s := &aclSelector{}
	if k.idFlag == "name" {
		fs.StringVar(&s.id, k.idFlag, "", "`name` of the "+k.name()+".")
		return s
	}
	fs.StringVar(&s.id, k.idFlag, "", "`ID` of the "+k.name()+", or a unique prefix of it.")
	if k.idFlag == accessorFlag {
		fs.StringVar(&s.id, "id", "", "Deprecated: use -"+accessorFlag+".")
	}
	return s
}

// find reads the object that the flags identify. An ID takes precedence over a name. If the flags give neither, the error is
// the usage error of findID.
func (k *aclKind[T, E]) find(in *cli.Invocation, selector *aclSelector) (*T, error) {
	if selector.id == "" && selector.name != "" {
		return k.fetch(in, k.readByName, selector.name)
	}
	id, err := k.findID(in, selector)
	if err != nil {
		return nil, err
	}
	return k.fetch(in, k.read, id)
}

// aclRead is an API call that reads an object by a key, which is its ID or its name.
type aclRead[T any] func(*api.ACL, string, *api.QueryOptions) (*T, *api.QueryMeta, error)

// fetch reads one object. A missing object is an error.
func (k *aclKind[T, E]) fetch(in *cli.Invocation, read aclRead[T], key string) (*T, error) {
	obj, _, err := read(in.API().ACL(), key, in.QueryOptions())
	if err != nil {
		return nil, fmt.Errorf("Error reading %s %q: %w", k.name(), key, err)
	}
	if obj == nil {
		return nil, fmt.Errorf("%s not found: %q", cli.UpperFirst(k.name()), key)
	}
	return obj, nil
}

// findID returns the ID of the object that the flags identify. It warns of an outdated flag.
func (k *aclKind[T, E]) findID(in *cli.Invocation, selector *aclSelector) (string, error) {
	if k.idFlag == accessorFlag && in.Given("id") {
		in.UI.Warn("-id is deprecated: use -" + accessorFlag + ".")
	}
	switch {
	case selector.id != "":
		return k.fullID(in, selector.id)
	case k.readByName == nil:
		return "", cli.UsageError(fmt.Sprintf("Missing required '-%s' flag", k.idFlag))
	case selector.name == "":
		return "", cli.UsageError(fmt.Sprintf("Must specify either the -%s or -name parameters", k.idFlag))
	}
	obj, err := k.fetch(in, k.readByName, selector.name)
	if err != nil {
		return "", err
	}
	return k.id(obj), nil
}

// fullID returns the ID that begins with prefix. prefix may also be the name of a built-in object, such as "anonymous". For a
// kind whose ID is its name, fullID returns prefix unchanged. It lists the objects only if prefix is not a complete ID.
func (k *aclKind[T, E]) fullID(in *cli.Invocation, prefix string) (string, error) {
	if id := k.builtInIDs[prefix]; id != "" {
		return id, nil
	}
	if prefix == "" || k.idFlag == "name" {
		return prefix, nil
	}
	if prefix == in.API().Token {
		// The ID becomes part of a URL, which may be logged.
		return "", errors.New("This is a token's secret, not its ID. To see the ID: " + cli.Program + " acl whoami")
	}
	if uuidtext.Valid(prefix) {
		return prefix, nil
	}
	entries, _, err := k.list(in.API().ACL(), in.QueryOptions())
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
	return "", fmt.Errorf("%d %s IDs begin with %s: %s. Use a longer prefix.", len(found), k.name(), prefix, plural.List(found))
}
