package cribwork

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
)

// An error shows at most so many characters of a key.
const briefRunesMax = 200

// FormatKey shows a key to people. A packed tuple looks like ("user", 48), and any other key like a string in Go.
func FormatKey(key []byte) string {
	// Some texts are valid tuples too, such as a zero followed by 16 more characters.
	isText := utf8.Valid(key) && !bytes.ContainsFunc(key, func(r rune) bool { return !unicode.IsPrint(r) })
	if elements, fault := tuples.Unpack[[]any, [16]byte](key); !isText && fault == "" {
		return formatElement(elements)
	}
	return strconv.Quote(string(key))
}

// brief shows a key in an error.
func brief(key []byte) string {
	text := FormatKey(key)
	if utf8.RuneCountInString(text) > briefRunesMax {
		return fmt.Sprintf("%.*s...", briefRunesMax, text)
	}
	return text
}

func formatElement(element any) string {
	switch value := element.(type) {
	case nil:
		return "null"
	case string:
		return strconv.Quote(value)
	case []byte:
		return "b" + strconv.Quote(string(value))
	case [16]byte:
		return fmt.Sprintf(`uuid("%x-%x-%x-%x-%x")`, value[:4], value[4:6], value[6:8], value[8:10], value[10:])
	case float32, float64:
		text := fmt.Sprint(value)
		if strings.Trim(text, "-0123456789") == "" {
			return text + ".0"
		}
		return text
	case []any:
		parts := make([]string, len(value))
		for i, inner := range value {
			parts[i] = formatElement(inner)
		}
		if len(parts) == 1 {
			return "(" + parts[0] + ",)"
		}
		return "(" + strings.Join(parts, ", ") + ")"
	}
	return fmt.Sprint(element)
}
