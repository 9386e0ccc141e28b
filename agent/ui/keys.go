package ui

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"lictor/internal/plural"
)

// This file has the page Keys, which shows and changes the KV store. A folder is a prefix that ends in a slash. A form never overwrites
// a change that the visitor has not seen.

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

// deleteConfirmation is the confirmation before a folder is deleted. It lists the keys that would be deleted.
type deleteConfirmation struct {
	Keys  []string
	Count int
	More  int    // the number of further keys, which Keys omits (see maxNamed)
	Index string // the Raft index of the list, so that only the confirmed keys are deleted
}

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
		value, err := u.value(v, key)
		if err != nil {
			return nil, err
		}
		return keyPage(value), nil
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
	err = v.get(keyPath+prefix, query, &keys)
	if statusOf(err) == http.StatusNotFound {
		err = nil
	}
	return keys, err
}

// maxNamed is how many keys the confirmation lists before a folder is deleted.
const maxNamed = 1000

func askToDelete(v *visit, folder string) (*keysPage, error) {
	keys, err := v.keys(folder, url.Values{})
	if err != nil {
		return nil, err
	}
	listed, more := head(keys, maxNamed)
	return &keysPage{Folder: folder, Parents: parents(folder),
		Delete: &deleteConfirmation{Keys: listed, Count: len(keys), More: more, Index: v.lastIndex}}, nil
}

// maxOps is how many operations the API takes in one transaction.
const maxOps = 128

// deleteFolder deletes the listed keys of a folder by name, and not by prefix. So it keeps a key that is added meanwhile,
// or that the visitor may not see.
//
// index is the Raft index of the list that the visitor has confirmed. If the folder has changed since, nothing is deleted. The result
// is the URL of the parent folder.
func (u *UI) deleteFolder(v *visit, folder, index string) (string, error) {
	keys, err := v.keys(folder, url.Values{})
	if err != nil {
		return "", err
	}
	if v.lastIndex != index { // v.keys has set v.lastIndex
		p, err := askToDelete(v, folder)
		if err != nil {
			return "", err
		}
		return "", formError{
			failure{http.StatusConflict,
				"Someone else changed this folder in the meantime. Nothing was deleted. Review the list and try again."}, p}
	}
	type kv struct{ Verb, Key string }
	for part := range slices.Chunk(keys, maxOps) {
		ops := make([]struct{ KV kv }, len(part))
		for i, key := range part {
			ops[i].KV = kv{"delete", key}
		}
		body, err := json.Marshal(ops)
		if err == nil {
			err = v.call(http.MethodPut, "/v1/txn", nil, string(body), nil)
		}
		if err != nil {
			return "", failure{statusOf(err), "Not everything was deleted. Open the folder to see what is left. " + txnFailure(err)}
		}
	}
	v.confirm("Deleted", plural.Count(len(keys), "key")+" from the folder "+folder)
	parentFolder := folder[:strings.LastIndexByte(folder[:len(folder)-1], '/')+1]
	return u.pageURL("keys", parentFolder, v.dc), nil
}

// txnFailure returns why a transaction failed.
func txnFailure(err error) string {
	var answer struct{ Errors []struct{ What string } }
	if json.Unmarshal([]byte(err.Error()), &answer) == nil && len(answer.Errors) > 0 {
		return answer.Errors[0].What
	}
	return err.Error()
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

// isText reports whether a value can be edited in a form. A form cannot preserve mixed line endings.
func isText(b []byte) bool {
	pairs, cr, lf := bytes.Count(b, []byte("\r\n")), bytes.Count(b, []byte("\r")), bytes.Count(b, []byte("\n"))
	onlyLF := cr == 0
	onlyCRLF := pairs == cr && pairs == lf
	uniformEndings := onlyLF || onlyCRLF
	isControl := func(r rune) bool { return !unicode.IsPrint(r) && !unicode.IsSpace(r) }
	return utf8.Valid(b) && uniformEndings && !bytes.ContainsFunc(b, isControl)
}

// changeKey writes or deletes a key. It uses check-and-set, so it changes nothing if the key has changed since the page was rendered.
//
// The form of a folder creates a key in that folder, or deletes the whole folder. If a write fails, the error carries the form with the
// visitor's text.
func (u *UI) changeKey(v *visit, key string) (string, error) {
	form := v.r.PostForm
	if form.Has("folder") && strings.HasSuffix(key, "/") {
		return u.deleteFolder(v, key, form.Get("index"))
	}
	value, err := submittedValue(form, key)
	if err != nil {
		return "", err
	}
	if form.Has("delete") {
		return u.deleteKey(v, value)
	}
	if !form.Has("anyway") {
		if err := checkJSON(v, value); err != nil {
			return "", err
		}
	}
	return u.saveKey(v, value)
}

// submittedValue returns the key and the value that a form has sent. pageKey is the key or the folder whose page has the form. The form
// of a folder has the field "name", which is appended to the folder.
func submittedValue(form url.Values, pageKey string) (*keyValue, error) {
	name := form.Get("name")
	value := &keyValue{Key: pageKey + name, Text: form.Get("value"), CRLF: form.Has("crlf"), Unsaved: true}
	if value.Key == "" || strings.HasSuffix(name, "/") {
		value.Key = name // the form shows again what the visitor has typed
		return nil, formError{failure{http.StatusBadRequest, "Enter a key name. A name that ends in a slash is a folder."},
			&keysPage{Folder: pageKey, Parents: parents(pageKey), Typed: value}}
	}
	var indexErr, flagsErr error
	value.Index, indexErr = strconv.ParseUint(form.Get("index"), 10, 64)
	value.Flags, flagsErr = strconv.ParseUint(cmp.Or(form.Get("flags"), "0"), 10, 64)
	if errors.Join(indexErr, flagsErr) != nil {
		return nil, failure{http.StatusBadRequest, "The form is incomplete."}
	}
	if !value.CRLF {
		value.Text = strings.ReplaceAll(value.Text, "\r\n", "\n") // browsers always send CR LF
	}
	return value, nil
}

// deleteKey deletes a key if it still has value.Index, and returns the URL of its folder.
func (u *UI) deleteKey(v *visit, value *keyValue) (string, error) {
	query := url.Values{"cas": {strconv.FormatUint(value.Index, 10)}}
	var applied bool
	if err := v.call(http.MethodDelete, keyPath+value.Key, query, "", &applied); err != nil {
		return "", err
	}
	if !applied {
		return "", u.deleteConflict(v, value.Key)
	}
	v.confirm("Deleted", "key "+value.Key)
	folder := value.Key[:strings.LastIndexByte(value.Key, '/')+1]
	return u.pageURL("keys", folder, v.dc), nil
}

// saveKey writes a key if it still has value.Index, and returns the URL of the page with the value.
func (u *UI) saveKey(v *visit, value *keyValue) (string, error) {
	query := url.Values{"cas": {strconv.FormatUint(value.Index, 10)}, "flags": {strconv.FormatUint(value.Flags, 10)}}
	var applied bool
	if err := v.call(http.MethodPut, keyPath+value.Key, query, value.Text, &applied); err != nil {
		return "", formError{err, keyPage(value)}
	}
	if !applied {
		return "", u.saveConflict(v, value)
	}
	v.confirm(savedOrCreated(value.Index == 0), "key "+value.Key)
	return u.valueURL(value.Key, v.dc), nil
}

// valueURL returns the URL of the page with a key's value: see isValue.
func (u *UI) valueURL(key, dc string) string {
	if strings.HasSuffix(key, "/") {
		return u.pageURL("keys", key, dc, "value")
	}
	return u.pageURL("keys", key, dc)
}

// deleteConflict returns the error for a key that has changed since the visitor saw it, with its current value.
func (u *UI) deleteConflict(v *visit, key string) error {
	conflict := failure{http.StatusConflict, fmt.Sprintf("Someone else changed %q in the meantime. It was not deleted.", key)}
	current, err := u.value(v, key)
	if err != nil {
		return conflict
	}
	return formError{conflict, keyPage(current)}
}

// saveConflict returns the error for a key that has changed since its form was rendered. The error's page shows both
// values. Saving that page overwrites only the version that the page shows.
func (u *UI) saveConflict(v *visit, submitted *keyValue) error {
	p := keyPage(submitted)
	current, err := u.value(v, submitted.Key)
	var text string
	switch {
	case err != nil:
		text = "Someone else changed %q in the meantime, and the new value cannot be read. Nothing was written. Your value is below."
	case current.Index == 0:
		text = "Someone else deleted %q in the meantime. Nothing was written. Your value is below: save it again to create the key."
		submitted.Index = 0
	default:
		text = "Someone else changed %q in the meantime. Nothing was written. " +
			"Both values are below: save again to overwrite the stored value."
		if submitted.Index == 0 { // the visitor wanted to create the key
			text = "The key %q already exists. Nothing was written. Both values are below: save again to overwrite the stored value."
		}
		p.Other = current
		submitted.Index, submitted.Flags = current.Index, current.Flags
	}
	return formError{failure{http.StatusConflict, fmt.Sprintf(text, submitted.Key)}, p}
}
