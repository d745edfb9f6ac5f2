/** The warnings about access rules in Chinese. The server sends English, which stays if it is not listed here. */
import { lang } from ".";

/** The English parts are those of mqtt/access/src/acl/lint.rs. */
export const RULE_WARNINGS: Record<string, string> = {
  "neither allows nor denies a subscription, because $share/GROUP/FILTER and $queue/FILTER are checked as FILTER; write the rule for FILTER":
    "既不允许也不拒绝任何订阅，因为 $share/GROUP/FILTER 和 $queue/FILTER 都按 FILTER 检查；请直接为 FILTER 编写规则",
  "is one topic, not a list; give each topic its own string": "是一个主题，而不是列表；请把每个主题分开写",
  "has a *, which is not a wildcard; use + for one level or # for all the rest": "含有 *，但它不是通配符；请用 + 匹配一级，用 # 匹配其余各级",
  "is matched as written; the placeholders are ${username} and ${clientid}": "按原样匹配；可用的占位符是 ${username} 和 ${clientid}",
  "begins or ends with a space, which is part of the topic; remove it": "的开头或结尾有空格，空格也是主题的一部分；请删除它",
  "matches only a name with exactly these characters; use a regular expression, or a rule for all clients": "只匹配完全相同的名称；请使用正则表达式，或适用于所有客户端的规则",
};

export function sayRuleWarning(text: string): string {
  if (lang.value !== "zh") return text;
  const found = Object.entries(RULE_WARNINGS).find(([english]) => text.endsWith(english));
  if (found) return text.slice(0, -found[0].length) + found[1];
  return text.replace(/this rule is never reached, because the rule at (.*) matches first; move it above that rule$/, "此规则永远不会生效，因为 $1 处的规则先匹配；请把它移到那条规则之前");
}
