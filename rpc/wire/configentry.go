package wire

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// Config entries configure Consul's service mesh. Lictor keeps them, and shows them. It knows nothing of their
// content, so an entry is a map. Each reply is one msgpack string that holds several msgpack values.

// Kinds of config entries that need special handling.
const (
	ProxyDefaults     = "proxy-defaults" // its fields are encoded twice
	ServiceIntentions = "service-intentions"
)

// ConfigEntryQuery is the request of ConfigEntry.Get (Kind and Name), ConfigEntry.List (Kind) and ConfigEntry.ListAll (Kinds).
type ConfigEntryQuery struct {
	Datacenter string
	Kind, Name string
	Kinds      []string `codec:",omitempty"`
	QueryOptions
}

// ConfigEntry is a config entry.
type ConfigEntry struct {
	Kind, Name string // some kinds do not have these among their fields
	Fields     Fields
}

// ConfigEntries has what all replies about config entries have in common.
type ConfigEntries struct {
	Entries []ConfigEntry
	QueryMeta
}

// ConfigEntryReply is the reply of ConfigEntry.Get. It has one entry or none.
type ConfigEntryReply struct{ ConfigEntries }

// ConfigEntryList is the reply of ConfigEntry.List.
type ConfigEntryList struct {
	Kind string
	ConfigEntries
}

// AllConfigEntries is the reply of ConfigEntry.ListAll.
type AllConfigEntries struct{ ConfigEntries }

// MarshalBinary writes the kind, the entry and the metadata. Without an entry, the kind is "".
func (r ConfigEntryReply) MarshalBinary() ([]byte, error) {
	if len(r.Entries) == 0 {
		return pack("", r.QueryMeta)
	}
	return pack(r.Entries[0].Kind, r.Entries[0].onWire(), r.QueryMeta)
}

// UnmarshalBinary reads what MarshalBinary writes.
func (r *ConfigEntryReply) UnmarshalBinary(b []byte) error {
	d := codec.NewDecoderBytes(b, inner)
	if err := r.readEntry(d); err != nil {
		return err
	}
	return d.Decode(&r.QueryMeta)
}

type entryListForm struct {
	Kind    string
	Entries []any
	QueryMeta
}

// MarshalBinary writes the number of entries, their kind, and then one object with all the rest.
func (r ConfigEntryList) MarshalBinary() ([]byte, error) {
	f := entryListForm{r.Kind, []any{}, r.QueryMeta}
	for _, e := range r.Entries {
		f.Entries = append(f.Entries, e.onWire())
	}
	return pack(len(r.Entries), r.Kind, f)
}

// UnmarshalBinary reads what MarshalBinary writes.
func (r *ConfigEntryList) UnmarshalBinary(b []byte) error {
	d := codec.NewDecoderBytes(b, inner)
	var f entryListForm
	if err := errors.Join(d.Decode(new(int)), d.Decode(&r.Kind), d.Decode(&f)); err != nil {
		return err
	}
	r.QueryMeta = f.QueryMeta
	for _, v := range f.Entries {
		if err := r.add(r.Kind, v); err != nil {
			return err
		}
	}
	return nil
}

// MarshalBinary writes the number of entries, each of them after its kind, and the metadata.
func (r AllConfigEntries) MarshalBinary() ([]byte, error) {
	values := []any{len(r.Entries)}
	for _, e := range r.Entries {
		values = append(values, e.Kind, e.onWire())
	}
	return pack(append(values, r.QueryMeta)...)
}

// UnmarshalBinary reads what MarshalBinary writes.
func (r *AllConfigEntries) UnmarshalBinary(b []byte) error {
	d := codec.NewDecoderBytes(b, inner)
	var n int
	err := d.Decode(&n)
	for ; err == nil && n > 0; n-- {
		err = r.readEntry(d)
	}
	if err != nil {
		return err
	}
	return d.Decode(&r.QueryMeta)
}

// readEntry reads a kind and, unless that is "", an entry.
func (r *ConfigEntries) readEntry(d *codec.Decoder) error {
	var kind string
	if err := d.Decode(&kind); err != nil || kind == "" {
		return err
	}
	var v any
	if err := d.Decode(&v); err != nil {
		return err
	}
	return r.add(kind, v)
}

// add appends an entry as onWire returns it.
func (r *ConfigEntries) add(kind string, v any) error {
	fields, ok := v.(map[string]any)
	if text, twice := v.(string); twice {
		ok = codec.NewDecoderBytes([]byte(text), inner).Decode(&fields) == nil
	}
	if !ok {
		return fmt.Errorf("a config entry of the kind %.64q cannot be read", kind)
	}
	name, _ := fields["Name"].(string)
	r.Entries = append(r.Entries, ConfigEntry{kind, name, fields})
	return nil
}

func (e ConfigEntry) onWire() any {
	if e.Kind == ProxyDefaults {
		return packed{e.Fields}
	}
	return e.Fields
}

// packed is encoded as a string that holds the encoded fields.
type packed struct{ fields Fields }

func (p packed) CodecEncodeSelf(e *codec.Encoder) {
	var b []byte
	codec.NewEncoderBytes(&b, inner).MustEncode(p.fields)
	e.MustEncode(b)
}

func (packed) CodecDecodeSelf(*codec.Decoder) { panic("wire: packed is only for encoding") }

// inner is the encoding of the values within a string. It is that of the wire.
var inner = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.RawToString, h.TimeNotBuiltin, h.MapType = true, true, reflect.TypeOf(map[string]any(nil))
	h.MaxDepth, h.MaxInitLen = 64, 4<<10
	return h
}()

func pack(values ...any) (b []byte, err error) {
	e := codec.NewEncoderBytes(&b, inner)
	for _, v := range values {
		err = errors.Join(err, e.Encode(v))
	}
	return b, err
}

// MarshalJSON writes the entry as the HTTP API shows it.
func (e ConfigEntry) MarshalJSON() ([]byte, error) {
	out := shown(e.Fields, e.Kind == "service-resolver" || e.Kind == "service-router").(map[string]any)
	out["Kind"] = e.Kind
	return json.Marshal(out)
}

// Fields is an object that only Consul understands.
type Fields map[string]any

// MarshalJSON writes the object as the HTTP API shows it.
func (f Fields) MarshalJSON() ([]byte, error) { return json.Marshal(shown(f, false)) }

// Into stores the fields in the struct that to points at.
func (f Fields) Into(to any) error {
	b, err := pack(f)
	if err != nil {
		return err
	}
	return codec.NewDecoderBytes(b, inner).Decode(to)
}

// freeForm are the fields whose content users choose freely. An empty value there is a value, too.
var freeForm = []string{"Meta", "LegacyMeta", "Config", "Arguments"}

// shown returns a value without the fields that are empty, and with times as such. If timeouts is true, these are texts
// such as "5s", and not numbers.
func shown(v any, timeouts bool) any {
	switch v := v.(type) {
	case Fields:
		return shown(map[string]any(v), timeouts)
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = shown(v[i], timeouts)
		}
		return out
	case map[string]any:
		out := map[string]any{}
		for name, field := range v {
			value := reflect.ValueOf(field)
			switch {
			case field == nil || value.IsZero() || value.Kind() == reflect.Slice && value.Len() == 0:
			case slices.Contains(freeForm, name):
				out[name] = field
			case timeouts && strings.HasSuffix(name, "Timeout") && value.CanConvert(reflect.TypeFor[time.Duration]()):
				out[name] = fmt.Sprint(value.Convert(reflect.TypeFor[time.Duration]()))
			case strings.HasSuffix(name, "Time"):
				out[name] = asTime(field)
			default:
				out[name] = shown(field, timeouts)
			}
		}
		return out
	}
	return v
}

// asTime returns the time that v has in its binary form, or else v.
func asTime(v any) any {
	var t time.Time
	if text, ok := v.(string); ok && t.UnmarshalBinary([]byte(text)) == nil {
		return t
	}
	return v
}

// CAConfiguration is the reply of ConnectCA.ConfigurationGet: the settings of the CA that Consul has made.
type CAConfiguration struct {
	ClusterID                string `json:"-" codec:"ClusterID"`
	Provider                 string
	Config                   map[string]any
	State                    map[string]string
	ForceWithoutCrossSigning bool
	RaftIndex
}
