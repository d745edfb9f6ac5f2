//! Pagination of lists, by page number or by an opaque cursor.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use spanmq_api_model::{Page, PageMeta, PageQuery};

use crate::error::{ApiError, ApiResult};

const DEFAULT: usize = 100;
const MAX: usize = 10_000;

pub(crate) fn limit_of(limit: Option<usize>) -> ApiResult<usize> {
    match limit.unwrap_or(DEFAULT) {
        limit @ 1..=MAX => Ok(limit),
        _ => Err(ApiError::bad_request(format!("limit: use 1 to {MAX}"))),
    }
}

/// The requested page, selected by number or by cursor.
pub(crate) struct Paging {
    limit: usize,
    /// The page number, or `None` if a cursor is used.
    number: Option<usize>,
    pub(crate) cursor: Option<String>,
}

impl Paging {
    pub(crate) fn of(query: &PageQuery) -> ApiResult<Self> {
        let cursor = query.cursor.clone().filter(|cursor| !cursor.is_empty());
        // `page=0` selects the first page, and a cursor takes precedence over a page number.
        let number = cursor.is_none().then(|| query.page.unwrap_or(1).max(1));
        Ok(Self { limit: limit_of(query.limit)?, number, cursor })
    }

    /// Decodes the cursor into the sort key of the previous page's last row.
    pub(crate) fn after<const N: usize>(&self) -> ApiResult<Option<[String; N]>> {
        decode(self.cursor.as_deref())
    }

    fn skipped(&self) -> usize {
        self.number.map_or(0, |number| (number - 1).saturating_mul(self.limit))
    }

    /// The number of rows after the cursor that reach to the end of the page, plus one that shows
    /// whether a next page exists.
    pub(crate) fn rows_needed(&self) -> usize {
        self.skipped().saturating_add(self.limit + 1)
    }

    /// Gets the requested page through `fetch`, which takes a cursor and a limit. For a numbered
    /// page, the earlier rows are fetched and discarded.
    pub(crate) async fn walk<T>(
        &self,
        fetch: impl AsyncFn(Option<String>, usize) -> ApiResult<Page<T>>,
    ) -> ApiResult<Page<T>> {
        let (mut cursor, mut before) = (self.cursor.clone(), 0);
        loop {
            let left = self.skipped().saturating_sub(before);
            let Page { mut data, meta } =
                fetch(cursor, if left == 0 { self.limit } else { left.min(MAX) }).await?;
            before += data.len();
            if left == 0 || !meta.hasnext {
                data.retain(|_| left == 0);
                let count = self.number.filter(|_| !meta.hasnext).map(|_| before);
                return Ok(Page {
                    data,
                    meta: PageMeta { limit: self.limit, page: self.number, count, ..meta },
                });
            }
            cursor = meta.cursor;
        }
    }

    /// Like [`Paging::counted`], but if `total` gives the number of rows, it reads only one row
    /// past the page.
    pub(crate) fn with_total<T>(
        &self,
        rows: impl Iterator<Item = T>,
        total: Option<usize>,
        key: impl Fn(&T) -> Vec<String>,
    ) -> Page<T> {
        let Some(total) = total else { return self.counted(rows, key) };
        let mut page = self.counted(rows.take(self.rows_needed()), key);
        // The rows that were read take precedence, because `total` may lag behind them.
        if page.meta.hasnext {
            page.meta.count = page.meta.count.map(|read| read.max(total));
        }
        page
    }

    /// Takes the requested page from `rows`, which must yield all rows after the cursor.
    pub(crate) fn counted<T>(
        &self,
        mut rows: impl Iterator<Item = T>,
        key: impl Fn(&T) -> Vec<String>,
    ) -> Page<T> {
        let before = rows.by_ref().take(self.skipped()).count();
        let data: Vec<T> = rows.by_ref().take(self.limit).collect();
        let behind = if self.number.is_some() { rows.count() } else { rows.take(1).count() };
        let cursor = data.last().filter(|_| behind > 0).map(|last| encode(&key(last)));
        let (limit, page, count) =
            (self.limit, self.number, self.number.map(|_| before + data.len() + behind));
        Page {
            data,
            meta: PageMeta {
                limit,
                page,
                count,
                hasnext: behind > 0,
                cursor,
                ..PageMeta::default()
            },
        }
    }
}

/// Encodes a multi-part sort key as an opaque cursor.
pub(crate) fn encode(parts: &[impl serde::Serialize]) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(parts).unwrap_or_default())
}

/// Decodes a pagination cursor into the parts of its sort key.
///
/// # Errors
/// 400 if `cursor` is not a valid cursor with `N` parts.
pub(crate) fn decode<const N: usize>(cursor: Option<&str>) -> ApiResult<Option<[String; N]>> {
    let Some(cursor) = cursor.filter(|cursor| !cursor.is_empty()) else { return Ok(None) };
    let bytes = URL_SAFE_NO_PAD.decode(cursor).ok();
    let parts = bytes.and_then(|bytes| serde_json::from_slice::<Vec<String>>(&bytes).ok());
    let parts = parts.and_then(|parts| <[String; N]>::try_from(parts).ok());
    let bad = || ApiError::bad_request("cursor: pass meta.cursor of the previous page unchanged");
    parts.map(Some).ok_or_else(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_with_a_known_total_reads_one_row_past_its_end() {
        let key = |row: &u32| vec![row.to_string()];
        let pages = [(None, 11), (Some(1), 11), (Some(3), 31), (Some(100), 1_000)];
        for (number, expected) in pages.into_iter().chain([(Some(usize::MAX), 1_000)]) {
            let (paging, mut read) = (Paging { limit: 10, number, cursor: None }, 0);
            let page = paging.with_total((0..1_000).inspect(|_| read += 1), Some(1_000), key);
            let counted = paging.counted(0..1_000, key);
            assert_eq!((page.data, page.meta, read), (counted.data, counted.meta, expected));
        }
    }

    #[test]
    fn outdated_total_never_contradicts_the_page() {
        let paging = Paging { limit: 10, number: Some(1), cursor: None };
        let count = |rows, total| paging.with_total(0..rows, total, |_| Vec::new()).meta.count;
        assert_eq!(
            [count(50, Some(0)), count(5, Some(50)), count(50, None)],
            [11, 5, 50].map(Some)
        );
    }

    #[test]
    fn decoding_accepts_an_encoded_cursor_but_refuses_invalid_ones() {
        let cursor = encode(&["a", "+/#"]);
        assert_eq!(decode::<2>(Some(&cursor)).unwrap(), Some(["a".into(), "+/#".into()]));
        assert_eq!(decode::<2>(None).unwrap(), None);
        for bad in ["%", "e30", &encode(&["a"])] {
            assert_eq!(decode::<2>(Some(bad)).unwrap_err().status, 400, "{bad}");
        }
    }
}
