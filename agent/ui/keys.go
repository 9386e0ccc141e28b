package ui

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// This file has the Keys page, which shows the KV store. A folder is a prefix that ends in a slash.

type keysPage struct {
	Folder  string // ends in a slash, or is ""
	Parents []keyLink
	Entries []keyLink
	Count   int
	// Searched is true if Entries are the matches of a search. All is then the number of keys in the folder and its subfolders.
	Searched bool
	All      int
	pagination
	Value  *keyValue           // nil if the page shows a folder
	Other  *keyValue           // the value that another writer has saved since the form was rendered; nil if there is no conflict
	Delete *deleteConfirmation // nil unless the visitor has asked to delete the folder
	Typed  *keyValue           // what the visitor has typed for a new key, if its name was refused; otherwise nil
	Padded bool                // the name in Typed was refused because of a space around it
	// SameFolder is the folder that the visitor may have meant, if Value does not exist. It is "" if there is none.
	SameFolder string
}

// Subject returns the title for the browser's tab, or "" if the name in the URL is enough.
func (p *keysPage) Subject() string {
	if p.Delete != nil {
		return "Delete " + p.Folder + "?"
	}
	return ""
}

// Draft returns the value with which the form for a new key begins.
func (p *keysPage) Draft() *keyValue { return cmp.Or(p.Typed, &keyValue{}) }

type keyLink struct {
	Name, Key string
	Folder    bool
	Own       bool // the link leads to the value of the folder itself, which is a key with the name of the folder
}

// Class and texts implement row, so that keys can be searched.
func (keyLink) Class() string     { return "" }
func (l keyLink) texts() []string { return []string{l.Name} }

type keyValue struct {
	Key     string
	Text    string // "" if the value is binary
	Hex     string // the first bytes of a binary value, as a hex dump
	Size    int
	Cut     bool // Hex shows only a part of the value
	Index   uint64
	Flags   uint64
	Session string
	Holder  *lockSession // the session that holds the lock; nil if there is none that the visitor may see
	CRLF    bool         // the lines of Text end in CR LF; otherwise submittedValue converts the form's line ends to LF
	Unsaved bool         // Text is from a form, and the size and the lock of the stored value are unknown
	Invalid *jsonError   // where Text is not valid JSON; nil unless the page warns about it
}

// kvEntry is a key as the API returns it.
type kvEntry struct {
	Value              []byte
	ModifyIndex, Flags uint64
	Session            string
}

// maxHex is how many bytes the page shows of a binary value.
const maxHex = 4 << 10

const keyPath = "/v1/kv/"

// watchKeys returns the blocking query for the live updates of the page: see page.watch.
func watchKeys(v *visit, key string) (string, url.Values) {
	switch query := v.r.URL.Query(); {
	case isValue(v, key):
		return keyPath + key, url.Values{}
	case query.Has("delete"):
		return keyPath + key, url.Values{"keys": {""}}
	}
	return keyPath + key, url.Values{"keys": {""}, "separator": {"/"}} // the index also covers subfolders, as a search needs
}

// isValue reports whether the page shows a value and not a folder. A folder can have a value, too.
func isValue(v *visit, key string) bool {
	isFolder := key == "" || strings.HasSuffix(key, "/")
	return !isFolder || v.r.URL.Query().Has("value")
}

// ListsKeys reports whether the URL asks for the entries of a folder, which can be searched.
func (s pageData) ListsKeys() bool {
	r := s.Visitor.r
	return r.Method != http.MethodPost && !isValue(s.Visitor, s.Rest) && !r.URL.Query().Has("delete")
}

// ToSearchOfAllKeys returns the URL that repeats the visitor's search in all folders.
func (s pageData) ToSearchOfAllKeys() string {
	return withQuery(s.To("keys"), url.Values{"q": {s.Query}})
}

// keys returns the page for a key or a folder: the value as a download (?raw), the form of a value, the confirmation before a folder is
// deleted (?delete), the matches of a search (?q), or the entries of a folder.
func (u *UI) keys(v *visit, key string) (any, error) {
	query := v.r.URL.Query()
	switch {
	case query.Has("raw"):
		var b []byte
		err := v.get(keyPath+key, url.Values{"raw": {""}}, &b)
		return download{data: b}, err
	case isValue(v, key):
		return u.valuePage(v, key)
	case query.Has("delete") && key != "":
		return askToDelete(v, key)
	case len(searchWords(v)) > 0:
		return searchKeys(v, key)
	}
	keys, err := v.keys(key, url.Values{"separator": {"/"}})
	if err != nil {
		return nil, err
	}
	p := &keysPage{Folder: key, Parents: parents(key), Count: len(keys)}
	keys, p.pagination = paginate(v.r.URL, keys)
	for _, k := range keys {
		l := keyLink{Name: strings.TrimPrefix(k, key), Key: k, Folder: strings.HasSuffix(k, "/")}
		if k == key {
			l = keyLink{Name: "(the folder's own value)", Key: k, Own: true}
		}
		p.Entries = append(p.Entries, l)
	}
	return p, nil
}

// searchKeys finds keys in a folder and its subfolders, by the part of their names that follows the folder. It reads no values.
func searchKeys(v *visit, folder string) (*keysPage, error) {
	keys, err := v.keys(folder, url.Values{})
	if err != nil {
		return nil, err
	}
	found := search(v, convert(keys, func(key string) keyLink {
		return keyLink{Name: strings.TrimPrefix(key, folder), Key: key, Folder: strings.HasSuffix(key, "/")}
	}))
	p := &keysPage{Folder: folder, Parents: parents(folder), Count: len(found), Searched: true, All: len(keys)}
	p.Entries, p.pagination = paginate(v.r.URL, found)
	return p, nil
}

// keys returns the keys that begin with prefix. The list is empty if there are none, or if the visitor may not see them.
func (v *visit) keys(prefix string, query url.Values) (keys []string, err error) {
	query.Set("keys", "")
	query.Set("escaped", "")
	err = v.get(keyPath+prefix, query, &keys)
	if statusOf(err) == http.StatusNotFound {
		return nil, nil
	}
	for i := 0; i < len(keys) && err == nil; i++ {
		keys[i], err = url.PathUnescape(keys[i])
	}
	return keys, err
}

// valuePage returns the page of a key, which may not exist yet.
func (u *UI) valuePage(v *visit, key string) (*keysPage, error) {
	value, err := u.value(v, key)
	if err != nil {
		return nil, err
	}
	p := keyPage(value)
	if value.Index == 0 {
		filtered := v.Filtered // a folder that the visitor may not see hides nothing of this key
		if below, _ := v.keys(key+"/", url.Values{"separator": {"/"}}); len(below) > 0 {
			p.SameFolder = key + "/"
		}
		v.Filtered = filtered
	}
	return p, nil
}

func keyPage(value *keyValue) *keysPage {
	return &keysPage{Parents: parents(value.Key), Value: value}
}

// maxLinkedFolder is the length of the longest folder that gets a link above a key, in bytes. Each link has the whole name of its
// folder, so without a limit the page would grow with the square of the key's length.
const maxLinkedFolder = 256

// parents returns the folders above a key. Those beyond maxLinkedFolder share one link, to the innermost folder.
func parents(key string) (list []keyLink) {
	start, last := 0, strings.LastIndexByte(key, '/')
	for i, c := range key {
		getsLink := i < maxLinkedFolder || i == last
		if c == '/' && getsLink {
			list = append(list, keyLink{Name: cmp.Or(key[start:i], "(no name)"), Key: key[:i+1], Folder: true})
			start = i + 1
		}
	}
	return list
}

// value reads a key for display. For a key that does not exist, it returns an empty value with the index 0.
func (u *UI) value(v *visit, key string) (*keyValue, error) {
	var list []kvEntry
	if err := v.get(keyPath+key, nil, &list); err != nil {
		if statusOf(err) == http.StatusNotFound {
			return &keyValue{Key: key}, nil // a form to create it
		}
		return nil, err
	}
	if len(list) == 0 {
		return nil, failure{http.StatusNotFound, fmt.Sprintf("There is no key %q.", key)}
	}
	e := list[0]
	out := &keyValue{Key: key, Size: len(e.Value), Index: e.ModifyIndex, Flags: e.Flags, Session: e.Session}
	if e.Session != "" {
		out.Holder = v.lockSession(e.Session)
	}
	if isText(e.Value) {
		out.CRLF = bytes.Contains(e.Value, []byte("\r\n"))
		out.Text = string(e.Value)
	} else {
		out.Hex, out.Cut = hex.Dump(e.Value[:min(len(e.Value), maxHex)]), len(e.Value) > maxHex
	}
	return out, nil
}
