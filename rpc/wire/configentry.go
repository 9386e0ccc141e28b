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

// Config entries configure Consul's service mesh. Lictor stores and returns them. It does not interpret their content, so an entry is
// a map.
//
// The replies have Consul's wire form, which is unusual: a reply is one msgpack string, which holds
// several msgpack values in a row. The methods MarshalBinary and UnmarshalBinary write and read that string.

// Kinds of config entries that need special handling.
const (
	ProxyDefaults     = "proxy-defaults" // on the wire, its fields are packed into a string of their own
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

// ConfigEntries has the fields that all replies about config entries share.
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
	d := codec.NewDecoderBytes(b, innerHandle)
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
	d := codec.NewDecoderBytes(b, innerHandle)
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
	d := codec.NewDecoderBytes(b, innerHandle)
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
	if err := d.Decode(&kind); err != nil {
		return err
	}
	if kind == "" {
		return nil
	}
	var v any
	if err := d.Decode(&v); err != nil {
		return err
	}
	return r.add(kind, v)
}

// add appends an entry. v is its decoded wire form: a map of the fields, or a string that holds the encoded map (see onWire).
func (r *ConfigEntries) add(kind string, v any) error {
	fields, ok := v.(map[string]any)
	if text, isPacked := v.(string); isPacked {
		ok = codec.NewDecoderBytes([]byte(text), innerHandle).Decode(&fields) == nil
	}
	if !ok {
		return fmt.Errorf("a config entry of the kind %.64q cannot be read", kind)
	}
	name, _ := fields["Name"].(string)
	r.Entries = append(r.Entries, ConfigEntry{kind, name, fields})
	return nil
}

// onWire returns the value to encode for the entry. As in Consul, the fields of the kind proxy-defaults are packed into a string.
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
	codec.NewEncoderBytes(&b, innerHandle).MustEncode(p.fields)
	e.MustEncode(b)
}

func (packed) CodecDecodeSelf(*codec.Decoder) { panic("wire: packed is only for encoding") }

// innerHandle has the msgpack settings for the values inside the string of a reply. They give the same format as the rest of the wire.
var innerHandle = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.RawToString, h.TimeNotBuiltin, h.MapType = true, true, reflect.TypeOf(map[string]any(nil))
	h.MaxDepth, h.MaxInitLen = 64, 4<<10
	return h
}()

// pack encodes values one after another.
func pack(values ...any) (b []byte, err error) {
	e := codec.NewEncoderBytes(&b, innerHandle)
	for _, v := range values {
		err = errors.Join(err, e.Encode(v))
	}
	return b, err
}

// MarshalJSON writes the entry as the HTTP API shows it.
func (e ConfigEntry) MarshalJSON() ([]byte, error) {
	timeouts := timeoutsAsNumbers
	if e.Kind == "service-resolver" || e.Kind == "service-router" {
		timeouts = timeoutsAsText
	}
	out := apiForm(e.Fields, timeouts).(map[string]any)
	out["Kind"] = e.Kind
	return json.Marshal(out)
}

// Fields is an object that only Consul understands.
type Fields map[string]any

// MarshalJSON writes the object as the HTTP API shows it.
func (f Fields) MarshalJSON() ([]byte, error) {
	return json.Marshal(apiForm(f, timeoutsAsNumbers))
}

// Into stores the fields in the struct that target points to.
func (f Fields) Into(target any) error {
	b, err := pack(f)
	if err != nil {
		return err
	}
	return codec.NewDecoderBytes(b, innerHandle).Decode(target)
}

// freeForm lists the fields whose content users choose freely. Empty values inside these fields are kept.
var freeForm = []string{"Meta", "LegacyMeta", "Config", "Arguments"}

// timeoutForm says how the HTTP API shows the timeouts of a kind of entry.
type timeoutForm int

const (
	timeoutsAsNumbers timeoutForm = iota // nanoseconds
	timeoutsAsText                       // such as "5s"
)

// apiForm returns v in the form of the HTTP API: without empty fields, and with binary times decoded.
func apiForm(v any, timeouts timeoutForm) any {
	switch v := v.(type) {
	case Fields:
		return apiForm(map[string]any(v), timeouts)
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = apiForm(v[i], timeouts)
		}
		return out
	case map[string]any:
		out := map[string]any{}
		for name, field := range v {
			value := reflect.ValueOf(field)
			isEmptyList := value.Kind() == reflect.Slice && value.Len() == 0
			switch {
			case field == nil || value.IsZero() || isEmptyList: // the field is left out
			case slices.Contains(freeForm, name):
				out[name] = field
			case timeouts == timeoutsAsText && strings.HasSuffix(name, "Timeout") && value.CanConvert(reflect.TypeFor[time.Duration]()):
				out[name] = fmt.Sprint(value.Convert(reflect.TypeFor[time.Duration]()))
			case strings.HasSuffix(name, "Time"):
				out[name] = asTime(field)
			default:
				out[name] = apiForm(field, timeouts)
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
