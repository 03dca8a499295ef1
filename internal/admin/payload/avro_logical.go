package payload

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"
)

const (
	day             = 24 * time.Hour
	timeOfDayLayout = "15:04:05.999999999"
	localLayout     = "2006-01-02T" + timeOfDayLayout
)

// avroTime is a logical type that counts units since 1970, or since midnight. It is zero for other types.
type avroTime struct {
	unit   time.Duration
	layout string
}

func avroTimeOf(logical string) avroTime {
	switch logical {
	case "date":
		return avroTime{day, time.DateOnly}
	case "time-millis":
		return avroTime{time.Millisecond, timeOfDayLayout}
	case "time-micros":
		return avroTime{time.Microsecond, timeOfDayLayout}
	case "timestamp-millis":
		return avroTime{time.Millisecond, time.RFC3339Nano}
	case "timestamp-micros":
		return avroTime{time.Microsecond, time.RFC3339Nano}
	case "timestamp-nanos":
		return avroTime{time.Nanosecond, time.RFC3339Nano}
	case "local-timestamp-millis":
		return avroTime{time.Millisecond, localLayout}
	case "local-timestamp-micros":
		return avroTime{time.Microsecond, localLayout}
	case "local-timestamp-nanos":
		return avroTime{time.Nanosecond, localLayout}
	}
	return avroTime{}
}

func (a avroTime) at(count int64) time.Time {
	if a.unit == day {
		return time.Unix(count*int64(day/time.Second), 0).UTC()
	}
	perSecond := int64(time.Second / a.unit)
	return time.Unix(count/perSecond, count%perSecond*int64(a.unit)).UTC()
}

// format returns false if the layout cannot hold the value, as for a year after 9999. The value then stays a number.
func (a avroTime) format(count int64) (string, bool) {
	if a.unit == 0 {
		return "", false
	}
	at := a.at(count)
	if a.layout == timeOfDayLayout {
		return at.Format(a.layout), count >= 0 && count < int64(day/a.unit)
	}
	return at.Format(a.layout), at.Year() >= 0 && at.Year() <= 9999
}

func (a avroTime) parse(value any) (int64, error) {
	text, _ := value.(string)
	at, err := time.Parse(a.layout, text)
	if err != nil {
		example := time.Date(2026, time.January, 31, 10, 30, 0, 0, time.UTC)
		return 0, expected("the form "+example.Format(a.layout), value)
	}
	if a.unit == day {
		return at.Unix() / int64(day/time.Second), nil
	}
	if a.layout == timeOfDayLayout {
		at = at.AddDate(1970, 0, 0) // a time without a date is parsed into the year 0
	}
	count := at.Unix()*int64(time.Second/a.unit) + int64(at.Nanosecond())/int64(a.unit)
	if !a.at(count).Equal(at) {
		return 0, fmt.Errorf("%s is too precise or too far from 1970 for a type that counts in steps of %v", text, a.unit)
	}
	return count, nil
}

// safeDigits is how many decimal digits survive a 64-bit float.
const safeDigits = 15

var errLongDecimal = fmt.Errorf("the decimal has more than %d digits", maxDigits)

// decimalText formats a big-endian two's complement integer divided by 10^scale. With a scale of 2, 1230 is 12.30.
func decimalText(unscaled []byte, scale int64) (string, error) {
	// A byte holds more than two digits.
	if len(unscaled) > maxDigits/2 || scale > maxDigits || scale < -maxDigits {
		return "", errLongDecimal
	}
	number := new(big.Int).SetBytes(unscaled)
	if negative := len(unscaled) > 0 && unscaled[0] >= 0x80; negative {
		number.Sub(number, new(big.Int).Lsh(big.NewInt(1), uint(8*len(unscaled))))
	}
	if scale < 0 {
		return fmt.Sprintf("%de%d", number, -scale), nil
	}
	return new(big.Rat).SetFrac(number, powerOfTen(scale)).FloatString(int(scale)), nil
}

func powerOfTen(exponent int64) *big.Int {
	return new(big.Int).Exp(big.NewInt(10), big.NewInt(exponent), nil)
}

// appendDecimal appends a decimal as a number, or as a string if a 64-bit float would round it.
func appendDecimal(out, unscaled []byte, scale int64) ([]byte, error) {
	text, err := decimalText(unscaled, scale)
	significant := strings.Trim(strings.Replace(text, ".", "", 1), "-0")
	if len(significant) > safeDigits {
		return appendString(out, text), err
	}
	return append(out, text...), err
}

// appendBigDecimal appends a decimal whose scale follows it in the data. It is always a string, because 1.50 and 1.5 are
// different values of this type, and JSON tools drop the zero of a number.
func appendBigDecimal(out, data []byte) ([]byte, error) {
	d := avroDecoder{in: data}
	unscaled, err := d.readBytes()
	if err != nil {
		return nil, err
	}
	scale, err := d.readLong()
	if err != nil {
		return nil, err
	}
	text, err := decimalText(unscaled, scale)
	return appendString(out, text), err
}

// twosComplement returns number in big-endian order, in as few bytes as possible but at least minSize.
func twosComplement(number *big.Int, minSize int) []byte {
	if number.Sign() >= 0 {
		return number.FillBytes(make([]byte, max(minSize, number.BitLen()/8+1)))
	}
	data := twosComplement(new(big.Int).Not(number), minSize)
	for i := range data {
		data[i] = ^data[i]
	}
	return data
}

// encodeDecimal rejects a number that the type cannot hold exactly: it may be money.
func encodeDecimal(t *avroType, value any) ([]byte, error) {
	number := exactNumber(numberText(value))
	if number == nil {
		return nil, expected("a decimal number", value)
	}
	if t.Scale > maxDigits {
		return nil, errLongDecimal
	}
	number.Mul(number, new(big.Rat).SetInt(powerOfTen(int64(t.Scale))))
	digits := strings.TrimPrefix(number.Num().String(), "-")
	if !number.IsInt() || len(digits) > t.Precision {
		want := fmt.Sprintf("at most %d digits before the point and %d after it", t.Precision-t.Scale, t.Scale)
		return nil, expected(want, value)
	}
	return twosComplement(number.Num(), t.Size), nil
}

func encodeBigDecimal(value any) ([]byte, error) {
	text := strings.ToLower(numberText(value))
	mantissa, exponentText, _ := strings.Cut(text, "e")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	if exactNumber(text) == nil {
		return nil, expected("a decimal number", value)
	}
	exponent, _ := strconv.Atoi(exponentText) // valid, or absent and thus 0
	var e avroEncoder
	e.writeBytes(twosComplement(exactNumber(whole+fraction).Num(), 0))
	e.writeLong(int64(len(fraction) - exponent))
	return e.out, nil
}

func encodeUUID(value any) ([]byte, error) {
	text, _ := value.(string)
	data, err := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	hasDashes := len(text) == 36 && text[8] == '-' && text[13] == '-' && text[18] == '-' && text[23] == '-'
	if err != nil || len(data) != 16 || !hasDashes {
		return nil, expected("a UUID", value)
	}
	return data, nil
}

func encodeDuration(value any) (data []byte, err error) {
	object, _ := value.(map[string]any)
	if len(object) != 3 {
		return nil, expected("the fields months, days and milliseconds", value)
	}
	for _, name := range []string{"months", "days", "milliseconds"} {
		count, err := wholeNumber(object[name], 0, math.MaxUint32)
		if err != nil {
			return nil, inField(name, err)
		}
		data = binary.LittleEndian.AppendUint32(data, uint32(count))
	}
	return data, nil
}
